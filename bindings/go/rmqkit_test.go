package rmqkit

import (
	"net"
	"reflect"
	"testing"
)

func TestPortsOfTheUserStayOnLoopback(t *testing.T) {
	type bindings map[string][]struct{ HostIp, HostPort string }
	type hostConfig struct{ PortBindings bindings }
	fixPort := func(config *hostConfig) { config.PortBindings = bindings{"9876/tcp": {{"", "19876"}}} }
	var config hostConfig
	publishOn(net.IPv4(127, 0, 0, 1), []string{"9876/tcp", "10909"}, fixPort)(&config)
	want := bindings{"9876/tcp": {{"127.0.0.1", "19876"}}, "10909/tcp": {{"127.0.0.1", ""}}}
	if !reflect.DeepEqual(config.PortBindings, want) {
		t.Fatalf("got %v, want %v", config.PortBindings, want)
	}
}
