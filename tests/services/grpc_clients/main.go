// The gRPC client with its defaults. It sends a message of each type to a new topic, and prints what arrives.
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	rmq "github.com/apache/rocketmq-clients/golang/v5"
	"github.com/apache/rocketmq-clients/golang/v5/credentials"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	ctx := context.Background()
	topic := os.Getenv("TOPIC")
	config := &rmq.Config{
		Endpoint:      os.Getenv("ROCKETMQ_ENDPOINTS"),
		ConsumerGroup: topic,
		Credentials:   &credentials.SessionCredentials{},
	}
	consumer, err := rmq.NewSimpleConsumer(config, rmq.WithAwaitDuration(5*time.Second),
		rmq.WithSubscriptionExpressions(map[string]*rmq.FilterExpression{topic: rmq.SUB_ALL}))
	check(err)
	check(consumer.Start())
	checker := &rmq.TransactionChecker{Check: func(*rmq.MessageView) rmq.TransactionResolution { return rmq.COMMIT }}
	producer, err := rmq.NewProducer(config, rmq.WithTopics(topic), rmq.WithTransactionChecker(checker))
	check(err)
	check(producer.Start())

	message := func(body string) *rmq.Message { return &rmq.Message{Topic: topic, Body: []byte(body)} }
	fifo := message("fifo")
	fifo.SetMessageGroup("one")
	delay := message("delay")
	delay.SetDelayTimestamp(time.Now().Add(time.Second))
	for _, each := range []*rmq.Message{message("normal"), fifo, delay} {
		_, err = producer.Send(ctx, each)
		check(err)
	}
	transaction := producer.BeginTransaction()
	_, err = producer.SendWithTransaction(ctx, message("transaction"), transaction)
	check(err)
	check(transaction.Commit())

	for handled, calls := 0, 0; handled < 4 && calls < 20; calls++ {
		views, err := consumer.Receive(ctx, 16, 30*time.Second)
		if err != nil { // also if there is no message
			fmt.Fprintln(os.Stderr, err)
		}
		for _, view := range views {
			fmt.Println("handled", string(view.GetBody()))
			check(consumer.Ack(ctx, view))
			handled++
		}
	}
}
