package containerengine

import (
	"log/slog"
	"path/filepath"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

func (h *fakeNode) Connections() []docker.Connection {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.connections
}

func (h *fakeNode) SaveConnections(connections []docker.Connection) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.connections = connections
	return nil
}

// mappedNode is a node whose driver knows every network of the engine.
type mappedNode struct{ *fakeNode }

func (mappedNode) NetworkOf(engineID string) (overlay.NetworkID, bool) { return blue, engineID != "" }

// connectionTest changes the container web and the network shop as Docker does.
type connectionTest struct {
	t        *testing.T
	engine   *fakeEngine
	follower *Follower
	stopAPI  func()
	// passes is false if the follower is too slow to see anything but the container's starts.
	passes bool

	networkID  string
	endpointID string
	state      string
	attachment *NetworkAttachment
	tags       string // the tags that were restored at the last join
	problems   string
}

func newConnectionTest(t *testing.T, passes bool) *connectionTest {
	socket := filepath.Join(t.TempDir(), "docker.sock")
	c := &connectionTest{t: t, engine: &fakeEngine{}, passes: passes, networkID: "n", state: "created"}
	c.stopAPI = c.engine.serve(t, socket)
	node := mappedNode{&fakeNode{}}
	c.follower = NewFollower(socket, node, node, slog.New(slog.DiscardHandler))
	t.Cleanup(c.stopAPI)
	t.Cleanup(c.follower.Close)
	return c
}

func (c *connectionTest) do(steps string) {
	for step := range strings.FieldsSeq(steps) {
		verb, tags, _ := strings.Cut(step, "=")
		switch verb {
		case "connect":
			c.connect(tags)
		case "static":
			c.attachment.IPAMConfig.IPv4Address = "10.0.0.9"
		case "start":
			c.join(c.attachment)
		case "stop":
			c.state, c.attachment.EndpointID = "exited", ""
		case "disconnect":
			c.attachment = nil
		case "recreate":
			c.networkID += "+"
		case "remove":
			c.state = ""
		default:
			c.t.Fatalf("unknown step %q", step)
		}

		c.publish()
		if c.passes || c.state == "running" && c.attachment != nil {
			c.record()
		}
	}
}

func (c *connectionTest) connect(tags string) {
	a := &NetworkAttachment{}
	if tags != "" {
		a.DriverOpts = map[string]string{"heddle.tags": tags}
	}
	if c.state == "running" {
		c.join(a)
	}
	c.attachment = a
}

func (c *connectionTest) join(a *NetworkAttachment) {
	c.tags = ""
	c.endpointID += "e"
	if len(a.DriverOpts) == 0 { // otherwise the driver does not ask
		options, err := c.follower.DroppedOptions(c.t.Context(), c.joining())
		if err != nil {
			c.t.Fatal(err)
		}
		c.tags = options["heddle.tags"]
	}
	c.state, a.NetworkID, a.EndpointID = "running", c.networkID, c.endpointID
}

func (c *connectionTest) joining() docker.Joining {
	c.engine.mu.Lock()
	defer c.engine.mu.Unlock()
	id := c.endpointID
	c.engine.networks[c.networkID]["Containers"] = map[string]any{"ep-" + id: map[string]string{"Name": "web", "EndpointID": id}}
	return docker.Joining{NetworkID: c.networkID, EndpointID: id, NetworkName: "shop"}
}

func (c *connectionTest) publish() {
	c.engine.mu.Lock()
	defer c.engine.mu.Unlock()
	c.engine.networks = map[string]map[string]any{c.networkID: {"Id": c.networkID, "Name": "shop", "Driver": Driver}}
	c.engine.containers = nil
	if c.state != "" {
		settings := networkSettings{Networks: map[string]*NetworkAttachment{"shop": c.attachment}}
		c.engine.containers = map[string]map[string]any{"c": {"Name": "web", "Is": c.state, "In": settings, "At": settings}}
	}
}

func (c *connectionTest) record() {
	c.problems = ""
	c.follower.inventory.reset()
	c.follower.recordConnections(c.t.Context(), func(err error) {
		if err != nil {
			c.problems += err.Error()
		}
	})
}

const (
	startTagged     = "connect=web start "
	composeRecreate = "stop disconnect recreate connect start "
)

func TestRestoreOptions(t *testing.T) {
	for _, test := range []struct{ name, steps, want string }{
		{"recreated", composeRecreate, "web"},
		{"recreated twice", composeRecreate + composeRecreate, "web"},
		{"recreated twice before a start", "stop disconnect recreate connect disconnect recreate connect start", "web"},
		{"restarted", composeRecreate + "stop start stop start", "web"},
		{"reconnected while running", "disconnect connect stop start", ""},
		{"reconnected while stopped", "stop disconnect connect start stop start", ""},
		{"reconnected, and then recreated", "disconnect connect " + composeRecreate, ""},
		{"restored, and reconnected while running", composeRecreate + "disconnect connect stop start", ""},
		{"restored, and reconnected while stopped", composeRecreate + "stop disconnect connect start stop start", ""},
		{"connected to the new network while running", "disconnect recreate connect stop start", ""},
		{"explicit options", composeRecreate + "disconnect connect=db " + composeRecreate, "db"},
	} {
		for _, passes := range []bool{true, false} {
			c := newConnectionTest(t, passes)
			if c.do(startTagged + test.steps); c.tags != test.want || c.problems != "" {
				t.Errorf("%s, passes %t: got tags %q and problems %q, want tags %q", test.name, passes, c.tags, c.problems, test.want)
			}
		}
	}
}

func TestRestoreOptionsBeforeFirstStart(t *testing.T) {
	c := newConnectionTest(t, true)
	if c.do("connect=web disconnect recreate connect start"); c.tags != "web" {
		t.Errorf("got tags %q, want web", c.tags)
	}
}

func TestRemovedContainerIsForgotten(t *testing.T) {
	c := newConnectionTest(t, true)
	c.do(startTagged + composeRecreate + "stop remove")
	if saved := c.follower.networks.Connections(); len(saved) > 0 {
		t.Errorf("still saved: %+v", saved)
	}
}

func TestLostStaticAddressIsReported(t *testing.T) {
	c := newConnectionTest(t, true)
	if c.do("connect static start " + composeRecreate); !strings.Contains(c.problems, "address 10.0.0.9") {
		t.Errorf("got problems %q, want the address", c.problems)
	}
}

// A join needs the engine only where options were dropped, and there it fails in a way that
// restartStranded recognizes.
func TestJoinWithoutEngine(t *testing.T) {
	for steps, wantFailure := range map[string]bool{"stop": false, composeRecreate + "stop": true} {
		c := newConnectionTest(t, true)
		c.do(startTagged + steps)
		c.stopAPI()
		_, err := c.follower.DroppedOptions(t.Context(), c.joining())
		if (err != nil) != wantFailure || err != nil && overlay.KindOf(err) != overlay.Unavailable {
			t.Errorf("after %q: got error %v, want failure %t", steps, err, wantFailure)
		}
	}
}
