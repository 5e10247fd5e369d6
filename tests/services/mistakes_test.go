package rmqkit

// These tests must fail. test_http_api.py runs them in a copy of bindings/go.

import (
	"context"
	"testing"

	"github.com/testcontainers/testcontainers-go"
)

func run(t *testing.T) *Container {
	rocketMQ, err := Run(context.Background(), "rmqkit/serve")
	testcontainers.CleanupContainer(t, rocketMQ)
	if err != nil {
		t.Fatal(err)
	}
	return rocketMQ
}

func TestMistakeInInject(t *testing.T) {
	run(t).Inject(t, Fields{"fault": "busy", "topic": "injected"})
}

func TestMistakeInCall(t *testing.T) {
	run(t).Call(context.Background(), "POST", "/faults", Fields{"fault": "busy", "topic": "left_open"})
}
