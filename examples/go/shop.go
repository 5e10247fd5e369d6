// Package shop takes orders and ships them. Its clients read the NameServer's address from NAMESRV_ADDR.
package shop

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
	"github.com/google/uuid"
)

// planted reports whether the variable MISTAKE names a mistake, as in MISTAKE=skip-backlog,retry-poison.
func planted(mistake string) bool {
	return slices.Contains(strings.Split(os.Getenv("MISTAKE"), ","), mistake)
}

// Orders stands for a table that all copies of the service share. It is a folder with a file for each order.
type Orders string

func (o Orders) file(id, state string) string { return filepath.Join(string(o), id+"."+state) }

func (o Orders) insert(id string) error { return os.WriteFile(o.file(id, "placed"), nil, 0o600) }

// markShipped is like UPDATE … WHERE state = 'placed': it ignores an order that is unknown or already shipped.
func (o Orders) markShipped(id string) error {
	if err := os.Rename(o.file(id, "placed"), o.file(id, "shipped")); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// IsShipped reports whether an order has left the warehouse.
func (o Orders) IsShipped(id string) bool {
	_, err := os.Stat(o.file(id, "shipped"))
	return err == nil
}

type orderPlaced struct {
	ID string `json:"id"`
}

// Desk takes orders.
type Desk struct {
	orders   Orders
	producer rocketmq.Producer
}

// OpenDesk starts a producer, which Close stops.
func OpenDesk(orders Orders) (*Desk, error) {
	p, err := rocketmq.NewProducer(
		producer.WithNsResolver(primitive.NewEnvResolver()),
		producer.WithGroupName("order-desk"),
		producer.WithInstanceName(uuid.NewString()),
	)
	if err != nil {
		return nil, err
	}
	return &Desk{orders, p}, p.Start()
}

// Close stops the producer.
func (d *Desk) Close() error { return d.producer.Shutdown() }

// Place saves an order, and returns when RocketMQ has stored its message.
func (d *Desk) Place(id string) error {
	if planted("send-before-commit") {
		return errors.Join(d.announce(id), d.orders.insert(id))
	}
	// Save first, because a consumer can get the message before the send returns.
	if err := d.orders.insert(id); err != nil {
		return err
	}
	return d.announce(id)
}

func (d *Desk) announce(id string) error {
	body, err := json.Marshal(orderPlaced{id})
	if err != nil {
		return err
	}
	return retry(func() error {
		message := primitive.NewMessage("orders", body).WithKeys([]string{id})
		result, err := d.producer.SendSync(context.Background(), message)
		if err == nil && result.Status != primitive.SendOK {
			return fmt.Errorf("%s may be lost: send status %d", id, result.Status)
		}
		return err
	})
}

// StartShipping starts a consumer that calls dispatch for each order. It may do so twice, so dispatch must be idempotent.
func StartShipping(orders Orders, dispatch func(id string) error) (rocketmq.PushConsumer, error) {
	// The client id is the IP address and this name. The default is the process id, which is 1 in most containers.
	instance := uuid.NewString()
	if planted("same-client-id") {
		instance = "shipping"
	}
	from := consumer.ConsumeFromFirstOffset
	if planted("skip-backlog") {
		from = consumer.ConsumeFromLastOffset // the client's default
	}
	c, err := rocketmq.NewPushConsumer(
		consumer.WithNsResolver(primitive.NewEnvResolver()),
		consumer.WithGroupName("shipping"),
		consumer.WithInstance(instance),
		consumer.WithConsumeFromWhere(from),
		consumer.WithMaxReconsumeTimes(3),
	)
	if err != nil {
		return nil, err
	}
	handle := func(_ context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
		for _, message := range messages {
			if err := ship(orders, dispatch, message.Body); err != nil {
				return consumer.ConsumeRetryLater, err
			}
		}
		return consumer.ConsumeSuccess, nil
	}
	if err := c.Subscribe("orders", consumer.MessageSelector{}, handle); err != nil {
		return nil, err
	}
	return c, c.Start()
}

func ship(orders Orders, dispatch func(id string) error, body []byte) error {
	var order orderPlaced
	if err := json.Unmarshal(body, &order); err != nil {
		if planted("retry-poison") {
			return err
		}
		// No retry can repair this message, so tell somebody now.
		log.Printf("rejected the message %q: %v", body, err)
		return nil
	}
	attempt := func() error {
		if err := dispatch(order.ID); err != nil {
			return err
		}
		return orders.markShipped(order.ID)
	}
	if planted("trust-send-back") {
		return attempt()
	}
	// Client v2.1.2 loses a message if the broker refuses to take it back, so ConsumeRetryLater is the last resort.
	return retry(attempt)
}

// retry calls attempt until it succeeds, for up to a minute.
func retry(attempt func() error) error {
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(200 * time.Millisecond) {
		if err := attempt(); err == nil || time.Now().After(deadline) {
			return err
		}
	}
}
