// The official Go client, driven by lines of JSON. official_clients.py describes them.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
	"github.com/apache/rocketmq-client-go/v2/rlog"
)

type command struct {
	ID, WorkMs, MaxRetries                   int
	Verb, Topic, Group, Mode, Tags, Instance string
	Bodies                                   []string
	Properties                               map[string]string
}

var (
	statuses     = []string{"SEND_OK", "FLUSH_DISK_TIMEOUT", "FLUSH_SLAVE_TIMEOUT", "SLAVE_NOT_AVAILABLE", "UNKNOWN"}
	printing     sync.Mutex
	plain        rocketmq.Producer
	transactions rocketmq.TransactionProducer
)

func main() {
	rlog.SetLogLevel("error")
	for input := json.NewDecoder(os.Stdin); ; {
		var c command
		if input.Decode(&c) != nil {
			return
		}
		result, err := map[string]func(command) (string, error){"send": send, "consume": consume}[c.Verb](c)
		if err != nil {
			result = "error: " + err.Error()
		}
		emit(map[string]any{"id": c.ID, "result": result})
	}
}

func emit(line map[string]any) {
	printing.Lock()
	defer printing.Unlock()
	must(json.NewEncoder(os.Stdout).Encode(line))
}

func report(kind string, m *primitive.MessageExt) {
	emit(map[string]any{"kind": kind, "body": string(m.Body), "message_id": m.MsgId, "retries": m.ReconsumeTimes})
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}

type listener struct{}

func (listener) ExecuteLocalTransaction(m *primitive.Message) primitive.LocalTransactionState {
	if string(m.Body) == "undecided" {
		return primitive.UnknowState
	}
	return primitive.CommitMessageState
}

func (listener) CheckLocalTransaction(m *primitive.MessageExt) primitive.LocalTransactionState {
	report("check", m)
	return primitive.CommitMessageState
}

func startProducers(c command) {
	var err error
	resolver, name := producer.WithNsResolver(primitive.NewEnvResolver()), producer.WithGroupName(c.Group)
	options := []producer.Option{resolver, name}
	if c.Mode == "by-key" {
		options = append(options, producer.WithQueueSelector(producer.NewHashQueueSelector()))
	}
	if c.Instance != "" {
		options = append(options, producer.WithGroupName("other"), producer.WithInstanceName(c.Instance))
	}
	plain, err = rocketmq.NewProducer(options...)
	must(err)
	must(plain.Start())
	// Only the first client of an instance gets check-backs (GetOrNewRocketMQClient).
	transactions, err = rocketmq.NewTransactionProducer(listener{}, resolver, name, producer.WithInstanceName(c.Group))
	must(err)
	must(transactions.Start())
}

func send(c command) (string, error) {
	if plain == nil {
		startProducers(c)
	}
	var messages []*primitive.Message
	for _, body := range c.Bodies {
		message := primitive.NewMessage(c.Topic, []byte(body)).WithTag(c.Tags)
		for name, value := range c.Properties {
			message.WithProperty(name, value)
		}
		messages = append(messages, message)
	}
	ctx := context.Background()
	switch c.Mode {
	case "one-way":
		return "", plain.SendOneWay(ctx, messages...)
	case "async":
		done := make(chan func() (string, error), 2)
		callback := func(_ context.Context, result *primitive.SendResult, err error) {
			done <- func() (string, error) { return status(result, err) }
		}
		if err := plain.SendAsync(ctx, callback, messages...); err != nil {
			return "", err
		}
		return (<-done)()
	case "transaction":
		result, err := transactions.SendMessageInTransaction(ctx, messages[0])
		if err != nil {
			return "", err
		}
		return status(result.SendResult, nil)
	}
	return status(plain.SendSync(ctx, messages...))
}

func status(result *primitive.SendResult, err error) (string, error) {
	if err != nil {
		return "", err
	}
	return statuses[result.Status], nil
}

func consume(c command) (string, error) {
	options := []consumer.Option{
		consumer.WithNsResolver(primitive.NewEnvResolver()),
		consumer.WithGroupName(c.Group),
		consumer.WithInstance(c.Instance),
		consumer.WithMaxReconsumeTimes(int32(c.MaxRetries)),
	}
	failure := consumer.ConsumeRetryLater
	switch c.Mode {
	case "orderly":
		options, failure = append(options, consumer.WithConsumerOrder(true)), consumer.SuspendCurrentQueueAMoment
	case "broadcast":
		options = append(options, consumer.WithConsumerModel(consumer.BroadCasting))
	case "first-of-batch":
		options = append(options, consumer.WithConsumeMessageBatchMaxSize(10))
	case "from-first":
		options = append(options, consumer.WithConsumeFromWhere(consumer.ConsumeFromFirstOffset))
	}
	handle := func(_ context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
		m := messages[0]
		report("begin", m)
		time.Sleep(time.Duration(c.WorkMs) * time.Millisecond)
		report("end", m)
		var failures int32
		if _, err := fmt.Sscanf(string(m.Body), "fail-%d", &failures); err == nil && m.ReconsumeTimes < failures {
			return failure, nil
		}
		return consumer.ConsumeSuccess, nil
	}
	member, err := rocketmq.NewPushConsumer(options...)
	must(err)
	must(member.Subscribe(c.Topic, consumer.MessageSelector{Type: consumer.TAG, Expression: c.Tags}, handle))
	return "", member.Start()
}
