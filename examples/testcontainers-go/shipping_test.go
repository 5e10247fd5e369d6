// Tests the service of the example beside this one, with a broker from testcontainers-go.
package shop_test

import (
	"context"
	"testing"
	"time"

	"github.com/apache/rocketmq-client-go/v2/rlog"
	"github.com/stretchr/testify/require"
	"github.com/testcontainers/testcontainers-go"

	"rmqkit"
	"shop"
)

func TestShipping(t *testing.T) {
	ctx := context.Background()
	rocketMQ, err := rmqkit.Run(ctx, "rmqkit/serve")
	testcontainers.CleanupContainer(t, rocketMQ)
	require.NoError(t, err)
	t.Setenv("NAMESRV_ADDR", rocketMQ.NamesrvAddr)
	post := func(t *testing.T, path string, body rmqkit.Fields) {
		t.Helper()
		_, err := rocketMQ.Call(ctx, "POST", path, body)
		require.NoError(t, err)
	}

	rlog.SetLogLevel("fatal")
	orders := shop.Orders(t.TempDir())
	desk, err := shop.OpenDesk(orders)
	require.NoError(t, err)
	defer desk.Close()
	shipping, err := shop.StartShipping(orders, warehouse)
	require.NoError(t, err)
	defer shipping.Shutdown()
	post(t, "/wait/consuming", rmqkit.Fields{"consumer_group": "shipping"})

	placeAndShip := func(t *testing.T, id string) {
		require.NoError(t, desk.Place(id))
		post(t, "/wait/consumed", rmqkit.Fields{"consumer_group": "shipping"})
		trace, err := rocketMQ.Call(ctx, "GET", "/messages?key="+id, nil)
		require.NoError(t, err)
		require.True(t, orders.IsShipped(id), "%s was not shipped\n%s", id, trace["text"])
	}
	// Finds MISTAKE=send-before-commit only under rmqkit run --faults all.
	t.Run("ordinary", func(t *testing.T) { placeAndShip(t, "order-1") })
	// Finds it with go test alone.
	t.Run("slow-ack", func(t *testing.T) {
		rocketMQ.Inject(t, rmqkit.Fields{"fault": "slow-ack", "topic": "orders"})
		placeAndShip(t, "order-2")
	})
}

// warehouse stands for a call to another service.
func warehouse(string) error {
	time.Sleep(200 * time.Millisecond)
	return nil
}
