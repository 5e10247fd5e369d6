// The official Go client for outages.py. The arguments are the NameServers and the topic.
package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
	"github.com/apache/rocketmq-client-go/v2/rlog"
)

func main() {
	rlog.SetLogLevel("fatal")
	servers, topic := strings.Split(os.Args[1], ";"), os.Args[2]
	reader, err := rocketmq.NewPushConsumer(consumer.WithNameServer(servers), consumer.WithGroupName(topic), consumer.WithInstance("reader"))
	must(err)
	must(reader.Subscribe(topic, consumer.MessageSelector{}, func(_ context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
		for _, message := range messages {
			fmt.Println("got", string(message.Body))
		}
		return consumer.ConsumeSuccess, nil
	}))
	must(reader.Start())
	go repeat("plain", topic, producer.WithNameServer(servers))
	go repeat("ordered", topic, producer.WithNameServer(servers), producer.WithQueueSelector(producer.NewHashQueueSelector()))
	_, err = io.ReadAll(os.Stdin)
	must(err)
}

func repeat(kind, topic string, options ...producer.Option) {
	sender, err := rocketmq.NewProducer(append(options, producer.WithGroupName(topic+"-"+kind), producer.WithInstanceName(kind))...)
	must(err)
	must(sender.Start())
	for number := range 1_000_000 {
		time.Sleep(20 * time.Millisecond)
		name := fmt.Sprint(kind, "-", number)
		fmt.Println("try", name)
		result, err := sender.SendSync(context.Background(), primitive.NewMessage(topic, []byte(name)).WithShardingKey(kind))
		if err == nil && result.Status == primitive.SendOK {
			fmt.Println("ack", name)
		} else {
			fmt.Printf("fail %s %q\n", name, fmt.Sprint(err))
		}
	}
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}
