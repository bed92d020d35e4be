package containerengine

import (
	"maps"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

func (h *fakeNode) Memberships() map[string]docker.Membership {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.memberships
}

func (h *fakeNode) SaveMemberships(all map[string]docker.Membership) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.memberships = all
	return nil
}

func (*fakeNode) WasInterrupted(string) bool { return false }

func (h *fakeNode) Dropped() map[string]string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return maps.Clone(h.dropped)
}

func (h *fakeNode) SetDropped(container, network string) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.dropped == nil {
		h.dropped = map[string]string{}
	}
	if h.dropped[container] = network; network == "" {
		delete(h.dropped, container)
	}
	return nil
}

func TestChangedConnection(t *testing.T) {
	tags := map[string]string{"heddle.tags": "web"}
	m := docker.Membership{Networks: map[string]docker.EndpointConfig{
		"started": {NetworkID: "n", DriverOpts: map[string]string{"heddle.tags": "web", docker.OptionMAC: "02:00:00:00:00:01"}},
		"created": {},
	}}
	for name, c := range map[string]struct {
		listed  NetworkAttachment
		options map[string]string
		want    bool
	}{
		"restarted":       {NetworkAttachment{Network: "started", NetworkID: "n"}, tags, false},
		"first start":     {NetworkAttachment{Network: "created"}, nil, false},
		"connected again": {NetworkAttachment{Network: "started"}, tags, true},
		"another network": {NetworkAttachment{Network: "new"}, nil, true},
		"new options":     {NetworkAttachment{Network: "created"}, tags, true},
		"new priority":    {NetworkAttachment{Network: "created", GwPriority: 1}, nil, true},
		"new address":     {NetworkAttachment{Network: "created", IPAMConfig: docker.StaticAddresses{IPv4Address: "10.0.0.9"}}, nil, true},
	} {
		if got := isChangedSince(m, c.listed, c.options); got != c.want {
			t.Errorf("%s: changed = %t, want %t", name, got, c.want)
		}
	}
}

// The daemon may have been absent at the failed start. A user's disconnect leaves the same state, but no error.
func TestOnlyDroppedNetworksAreReported(t *testing.T) {
	for failure, want := range map[string]int{"NetworkDriver.Join: port 80 [refused by heddle]": 1, "": 0} {
		c := newConnectionTest(t, false)
		c.follower.dropsNetworks.Store(true)
		c.do("connect start stop disconnect")
		c.engine.containers["c"]["Error"] = failure
		c.record()
		c.state = "running"
		c.publish()
		c.record()
		if got := c.follower.DroppedNetworks(); len(got) != want {
			t.Errorf("after the error %q: got %v, want %d", failure, got, want)
		}

		c.do("connect disconnect")
		c.record()
		if got := c.follower.DroppedNetworks(); len(got) > 0 {
			t.Errorf("after the user's own connect and disconnect: got %v", got)
		}
	}
}

// The previous daemon ended after Docker had reconnected the container, and before it recorded that.
func TestUnrecordedReconnection(t *testing.T) {
	c := newConnectionTest(t, false)
	c.follower.dropsNetworks.Store(true)
	c.do("connect start stop")
	c.record()
	for network := range c.follower.networks.Memberships()["c"].Networks {
		_ = c.follower.networks.SetDropped("c", network)
	}
	c.engine.containers["c"]["Error"] = "NetworkDriver.Join: no parent [failed in heddle, #A]"
	c.record()

	container, _ := c.follower.inventory.find("c")
	if dropped := c.follower.networks.Dropped(); container.Error == "" || c.follower.hasLostNetwork(container) || len(dropped) > 0 {
		t.Errorf("%+v still waits for its network; dropped: %v", container, dropped)
	}
}

func TestDroppedNetwork(t *testing.T) {
	for name, tt := range map[string]struct {
		recorded, has, interrupted, want string
		isKnown                          bool
	}{
		"one is missing":                {"a b", "b", "", "a", true},
		"the user disconnected another": {"a b", "", "b", "b", true},
		"either could be the user's":    {"a b", "", "a b", "", false},
		"no trace of the join":          {"a b", "", "", "", false},
		"the engine kept it":            {"a b", "a b", "a", "", true},
		"connected after the record":    {"a", "a", "b", "", false},
		"never recorded":                {"", "a", "a", "", false},
	} {
		container := func(networks string) (c Container) {
			for n := range strings.FieldsSeq(networks) {
				c.Networks = append(c.Networks, NetworkAttachment{Network: n, NetworkID: n})
			}
			return c
		}
		got, isKnown := droppedNetwork(container(tt.has), membershipOf(container(tt.recorded), docker.Membership{}),
			func(id string) bool { return strings.Contains(tt.interrupted, id) })
		if got != tt.want || isKnown != tt.isKnown {
			t.Errorf("%s: got %q, %t; want %q, %t", name, got, isKnown, tt.want, tt.isKnown)
		}
	}
}

func TestCanceledAttemptKeepsItsCause(t *testing.T) {
	m := docker.Membership{Error: `plugin "heddle" not found`}
	for failure, want := range map[string]string{"context canceled": m.Error, "no such file": "no such file", "": ""} {
		if got := causeOf(failure, m); got != want {
			t.Errorf("after %q, the cause is %q, want %q", failure, got, want)
		}
	}
}
