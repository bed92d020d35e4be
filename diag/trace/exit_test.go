//go:build linux

package trace

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

func TestExitThroughEndpointThatOnlyItsNodeKnows(t *testing.T) {
	endpoint := func(name, network, namespace, addr string) overlay.Endpoint {
		return overlay.Endpoint{
			ID: overlay.EndpointID(name), Name: name, NetworkName: network, Namespace: namespace, IPv4: netip.MustParsePrefix(addr),
		}
	}
	app := endpoint("app", "proxy", "/a", "10.1.0.2/24")
	stranger := endpoint("stranger", "other", "/b", "10.2.0.2/24")
	unnamed := endpoint("docker-1234", "shop", "/a", "10.2.0.2/24")
	reply := tracing.EndReply{Source: unnamed.IPv4.Addr()}
	reply.Exit = siblingWith([]overlay.Endpoint{app, stranger, unnamed}, app, reply.Source)

	for _, tt := range []struct{ from, network, want string }{
		{from: "app", want: "shop"},
		{from: "app", network: "proxy"},
		{from: "10.1.0.2"},
	} {
		p, err := resolve(overlay.Copy{Endpoints: []overlay.Endpoint{app}}, nil, tracing.Request{From: tt.from, Network: tt.network, To: "192.0.2.1"})
		if err != nil {
			t.Fatal(err)
		}
		if got, found := p.exitEndpoint(reply); got.NetworkName != tt.want || found && got.Name != "app" {
			t.Errorf("%+v: the trace continues from %q in network %q", tt, got.Name, got.NetworkName)
		}
	}
}
