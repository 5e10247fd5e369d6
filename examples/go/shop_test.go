package shop

import (
	"errors"
	"io"
	"log"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/apache/rocketmq-client-go/v2/rlog"
)

func TestShipsTheBacklog(t *testing.T) {
	desk := openDesk(t)
	must(t, desk.Place("early"))
	startShipping(t, desk.orders, warehouse)
	wantShipped(t, desk.orders, "early")
}

func TestShipsANewOrder(t *testing.T) {
	desk := openDesk(t)
	startShipping(t, desk.orders, warehouse)
	must(t, desk.Place("new"))
	wantShipped(t, desk.orders, "new")
}

func TestOutlastsAWarehouseFailure(t *testing.T) {
	desk := openDesk(t)
	var failed atomic.Bool
	startShipping(t, desk.orders, func(id string) error {
		if id == "unlucky" && !failed.Swap(true) {
			return errors.New("the warehouse does not answer")
		}
		return warehouse(id)
	})
	must(t, desk.Place("unlucky"))
	wantShipped(t, desk.orders, "unlucky")
}

func TestOutlastsABusyBroker(t *testing.T) {
	desk := openDesk(t)
	startShipping(t, desk.orders, warehouse)
	inject(t, fields{"fault": "busy", "topic": "orders", "times": 2})
	must(t, desk.Place("patient"))
	wantShipped(t, desk.orders, "patient")
}

func TestRejectsAMalformedMessage(t *testing.T) {
	var logged strings.Builder
	log.SetOutput(&logged)
	defer log.SetOutput(os.Stderr)
	startShipping(t, Orders(t.TempDir()), warehouse)
	rmqkit(t, "POST", "/messages", fields{"topic": "orders", "body": "not JSON"})
	rmqkit(t, "POST", "/wait/consumed", fields{"consumer_group": "shipping"})
	log.SetOutput(os.Stderr) // also waits for a handler that is still writing
	if !strings.Contains(logged.String(), "rejected") {
		t.Errorf("the message was not rejected\n%s", rmqkit(t, "GET", "/messages?key=JSON", nil)["text"])
	}
	if got := rmqkit(t, "GET", "/consumer-groups/shipping", nil)["dead_letters"]; got != 0.0 {
		t.Errorf("got %v dead letters, want none", got)
	}
}

func TestTwoCopiesShareTheOrders(t *testing.T) {
	desk := openDesk(t)
	startShipping(t, desk.orders, warehouse)
	startSecondCopy(t, desk.orders)
	ids := []string{"order-1", "order-2", "order-3", "order-4"}
	for _, id := range ids {
		must(t, desk.Place(id))
	}
	wantShipped(t, desk.orders, ids...)
}

// warehouse stands for a call to another service.
func warehouse(string) error {
	time.Sleep(200 * time.Millisecond)
	return nil
}

func openDesk(t *testing.T) *Desk {
	t.Helper()
	desk, err := OpenDesk(Orders(t.TempDir()))
	must(t, err)
	t.Cleanup(func() { must(t, desk.Close()) })
	return desk
}

func startShipping(t *testing.T, orders Orders, dispatch func(string) error) {
	t.Helper()
	shipping, err := StartShipping(orders, dispatch)
	must(t, err)
	t.Cleanup(func() { must(t, shipping.Shutdown()) })
	rmqkit(t, "POST", "/wait/consuming", fields{"consumer_group": "shipping"})
}

func wantShipped(t *testing.T, orders Orders, ids ...string) {
	t.Helper()
	rmqkit(t, "POST", "/wait/consumed", fields{"consumer_group": "shipping"})
	for _, id := range ids {
		if !orders.IsShipped(id) {
			t.Errorf("order %q was not shipped\n%s", id, rmqkit(t, "GET", "/messages?key="+id, nil)["text"])
		}
	}
}

// startSecondCopy runs this program again. TestMain then ships orders until its standard input closes.
func startSecondCopy(t *testing.T, orders Orders) {
	t.Helper()
	second := exec.Command(os.Args[0])
	second.Env = append(os.Environ(), "SHIP_ORDERS="+string(orders))
	second.Stderr = os.Stderr
	stdin, err := second.StdinPipe()
	must(t, err)
	must(t, second.Start())
	t.Cleanup(func() { must(t, errors.Join(stdin.Close(), second.Wait())) })
	rmqkit(t, "POST", "/wait/consuming", fields{"consumer_group": "shipping", "members": 2})
}

func TestMain(m *testing.M) {
	rlog.SetLogLevel("fatal")
	orders := os.Getenv("SHIP_ORDERS")
	if orders == "" {
		os.Exit(m.Run())
	}
	shipping, err := StartShipping(Orders(orders), warehouse)
	if err != nil {
		log.Fatal(err)
	}
	defer shipping.Shutdown()
	io.Copy(io.Discard, os.Stdin)
}
