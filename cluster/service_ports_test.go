package cluster

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// A worker may publish only ports on the allowlist. Ports that are already published are not
// affected.
func TestWorkersPublishOnlyAllowedPorts(t *testing.T) {
	a, tok := newCluster(t)
	b := join(t, a, "n2", tok.Token)
	if err := a.do("POST", "/v1/networks", spec("blue"), nil); err != nil {
		t.Fatal(err)
	}
	at := func(port uint16) []overlay.Publish {
		return []overlay.Publish{
			{Port: port, Target: 8080, Proto: "tcp", Mode: overlay.PublishIngress},
		}
	}
	denied := func(what string, err error) {
		t.Helper()
		if overlay.KindOf(err) != overlay.Denied ||
			!strings.Contains(err.Error(),
				"heddle update --publishable-ports 22,80,443,1024-65535") {
			t.Errorf("%s: %v", what, err)
		}
	}
	r := web("blue")
	r.Publish = at(22)
	denied("a worker creates a service", b.do("POST", "/v1/services", r, nil))
	r.Publish[0].Count = 2000
	if err := b.do("POST", "/v1/services", r, nil); overlay.KindOf(err) != overlay.Denied {
		t.Errorf("a worker published a range that is only partly allowed: %v", err)
	}
	r.Publish = at(22)
	if err := a.do("POST", "/v1/services", r, nil); err != nil {
		t.Fatal("a manager was denied: ", err)
	}
	if err := b.do("PATCH", "/v1/services/web",
		overlay.ServiceUpdate{Labels: map[string]string{"a": "b"}, Publish: at(80)},
		nil); err != nil {
		t.Error("an already published port was checked again: ", err)
	}
	drop := []overlay.ProtoPort{{Proto: "tcp", Port: 22}}
	denied("a worker publishes the port again",
		b.do("PATCH", "/v1/services/web",
			overlay.ServiceUpdate{DropPublish: drop, Publish: at(22)}, nil))

	list := overlay.ClusterUpdate{Publishable: overlay.PortList{{First: 22, Last: 22}}}
	if err := b.do("PATCH", "/v1/cluster", list, nil); overlay.KindOf(err) != overlay.Denied {
		t.Errorf("a worker changed the allowlist: %v", err)
	}
	var p overlay.Params
	if err := a.do("PATCH", "/v1/cluster", list, &p); err != nil || p.Publishable.String() != "22" {
		t.Fatal(p, err)
	}
	if err := b.do("PATCH", "/v1/services/web",
		overlay.ServiceUpdate{DropPublish: drop, Publish: at(22)}, nil); err != nil {
		t.Error("a worker was denied an allowed port: ", err)
	}
	if err := b.do("PATCH", "/v1/services/web", overlay.ServiceUpdate{Publish: at(0)},
		nil); overlay.KindOf(err) != overlay.Denied {
		t.Errorf("a worker got a dynamic port that is not allowed: %v", err)
	}
}

// A worker may update networks, but not their allowances.
func TestOnlyManagersChangeAllowances(t *testing.T) {
	a, tok := newCluster(t)
	b := join(t, a, "n2", tok.Token)
	if err := a.do("POST", "/v1/networks", spec("blue"), nil); err != nil {
		t.Fatal(err)
	}
	labels := overlay.NetworkUpdate{Labels: map[string]string{"a": "b"}}
	allow := overlay.NetworkUpdate{
		Allow: overlay.Allowance{Sources: []netip.Prefix{netip.MustParsePrefix("192.168.50.0/24")}},
	}
	for _, h := range []*host{b, a} {
		if err := h.do("PATCH", "/v1/networks/blue", labels, nil); err != nil {
			t.Errorf("%s: %v", h.name, err)
		}
		denied := overlay.KindOf(h.do("PATCH", "/v1/networks/blue", allow, nil)) == overlay.Denied
		if denied != (h == b) {
			t.Errorf("%s: allowances are denied: %v", h.name, denied)
		}
	}
}
