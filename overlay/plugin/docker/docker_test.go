package docker

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"net/http/httptest"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// fakeNode is an in-memory Node and Store.
type fakeNode struct {
	networks  map[overlay.NetworkID]overlay.Network
	used      map[netip.Addr]bool
	attached  map[overlay.EndpointID]overlay.Endpoint
	held      map[netip.AddrPort]bool
	state     State
	flushes   int
	down      error // returned by calls that need a manager
	createErr error // returned by CreateNetwork after it has succeeded
	reuseErr  error // returned by Reuse
	unready   error // returned by CheckReady
	last      int   // the last endpoint ID assigned
	calls     []string

	dropped    map[string]string // returned by DroppedOptions
	droppedErr error
	isChanged  bool // returned by JoinFailed
	engine     EngineStart
	forgotten  string // the Docker network that the engine lacks
}

func newNode() *fakeNode {
	return &fakeNode{networks: map[overlay.NetworkID]overlay.Network{}, used: map[netip.Addr]bool{}, attached: map[overlay.EndpointID]overlay.Endpoint{}}
}

func (n *fakeNode) Network(id overlay.NetworkID) (overlay.Network, bool) {
	def, known := n.networks[id]
	return def, known
}

func (n *fakeNode) CheckReady() error { return n.unready }

func (n *fakeNode) HostLinks() (overlay.HostLinks, error) {
	return overlay.HostLinks{"eth0": {netip.MustParsePrefix("10.9.0.2/24")}}, nil
}

func (n *fakeNode) FetchNetworks(context.Context) (map[overlay.NetworkID]overlay.Network, error) {
	return n.networks, n.down
}

func (n *fakeNode) CreateNetwork(_ context.Context, s overlay.NetworkSpec) (overlay.NetworkID, error) {
	if n.down != nil {
		return "", n.down
	}
	id := overlay.NetworkID(fmt.Sprintf("%032x", len(n.networks)+1))
	n.networks[id] = overlay.Network{ID: id, NetworkSpec: s}
	b, _ := json.Marshal(s)
	n.calls = append(n.calls, "create "+string(b))
	return id, n.createErr
}

func (n *fakeNode) RemoveNetwork(_ context.Context, id overlay.NetworkID) error {
	if n.down != nil {
		return n.down
	}
	delete(n.networks, id)
	n.calls = append(n.calls, "remove "+string(id))
	return nil
}

func (n *fakeNode) UpdateNetwork(_ context.Context, id overlay.NetworkID, u overlay.NetworkUpdate) (_ map[string]string, err error) {
	if n.down != nil {
		return nil, n.down
	}
	def := n.networks[id]
	def.Labels, err = overlay.Relabelled(def.Labels, u.DropLabels, u.Labels)
	n.networks[id] = def
	return def.Labels, err
}

func (n *fakeNode) FetchNetwork(_ context.Context, id overlay.NetworkID) (overlay.NetworkRow, error) {
	def := n.networks[id]
	return overlay.NetworkRow{Name: def.Name, Labels: def.Labels, Allow: def.Allow, Policy: def.Policy.Summary()}, n.down
}

func (n *fakeNode) CopyPolicy(_ context.Context, from, to overlay.NetworkID) error {
	n.networks[to] = n.networks[to].WithPolicy(n.networks[from].Policy, 1)
	return n.down
}

func (n *fakeNode) Admit(context.Context, overlay.NetworkID) error { return nil }

func (n *fakeNode) HoldPorts(ports map[netip.AddrPort]bool) { n.held = ports }

func (n *fakeNode) Self() (overlay.NodeID, string) { return "self", "n1" }
func (n *fakeNode) Removed(id overlay.NodeID) bool { return id == "removed" }

func (n *fakeNode) Subnet(v4 bool, bits int, avoid []netip.Prefix) (netip.Prefix, error) {
	pool := []netip.Prefix{netip.MustParsePrefix("10.64.0.0/11"), netip.MustParsePrefix("fd00:64::/48")}
	if bits == 0 {
		bits = map[bool]int{true: 24, false: 64}[v4]
	}
	p, _ := ipam.NextSubnet(pool, v4, bits, &ipam.Set{}, avoid)
	return p, nil
}

func (n *fakeNode) Reserve(_ context.Context, id overlay.NetworkID, v4 bool, requested netip.Addr) (netip.Addr, error) {
	for _, s := range n.networks[id].Subnets {
		if s.Prefix.Addr().Is4() != v4 {
			continue
		}
		if requested.IsValid() {
			if n.used[requested] {
				return requested, overlay.Errorf(overlay.Exists, "%s is in use", requested)
			}
			n.used[requested] = true
			return requested, nil
		}
		for a := s.Prefix.Addr().Next(); ; a = a.Next() {
			if !n.used[a] && a != s.Gateway {
				n.used[a] = true
				return a, nil
			}
		}
	}
	return requested, overlay.Errorf(overlay.NotFound, "no such subnet")
}

func (n *fakeNode) Reuse(_ context.Context, _ overlay.NetworkID, a netip.Addr) (bool, error) {
	if n.reuseErr != nil || n.used[a] {
		return false, n.reuseErr
	}
	n.used[a] = true
	return true, nil
}

func (n *fakeNode) Unreserve(_ context.Context, _ overlay.NetworkID, a netip.Addr) error {
	delete(n.used, a)
	return nil
}

func (n *fakeNode) Attach(_ context.Context, r overlay.AttachRequest) (overlay.AttachReply, error) {
	n.last++
	id := overlay.EndpointID(fmt.Sprintf("%032x", n.last))
	n.calls = append(n.calls, fmt.Sprintf("attach %s to %s at %s %s, %s in %s", r.Name, r.Network, r.IP, r.IP6, r.Labels, r.Sandbox))
	e := overlay.Endpoint{ID: id, Name: r.Name, NetworkID: overlay.NetworkID(r.Network), Labels: r.Labels, Interface: "heddle-" + r.Name[7:], Namespace: r.Sandbox, Allow: r.Allow, Tags: r.Tags}
	for ip, to := range map[netip.Addr]*netip.Prefix{r.IP: &e.IPv4, r.IP6: &e.IPv6} {
		if ip.IsValid() {
			*to = netip.PrefixFrom(ip, ip.BitLen())
		}
	}
	n.attached[id] = e
	return overlay.AttachReply{Endpoint: e}, nil
}

func (n *fakeNode) Detach(_ context.Context, r overlay.DetachRequest) (overlay.DetachReply, error) {
	n.calls = append(n.calls, "detach "+r.Name)
	maps.DeleteFunc(n.attached, func(_ overlay.EndpointID, e overlay.Endpoint) bool { return e.Name == r.Name })
	return overlay.DetachReply{}, nil
}

func (n *fakeNode) Publish(_ context.Context, id overlay.EndpointID, ports []overlay.Publish) error {
	e := n.attached[id]
	e.Publish = ports
	n.attached[id] = e
	n.calls = append(n.calls, fmt.Sprintf("publish %s at %s", ports, e.Name))
	return nil
}

func (n *fakeNode) Endpoints(context.Context) ([]overlay.Endpoint, error) {
	return slices.Collect(maps.Values(n.attached)), nil
}

func (n *fakeNode) SaveDocker(s State) error   { n.state = s; return nil }
func (n *fakeNode) FlushDocker()               { n.flushes++ }
func (n *fakeNode) LoadDocker() (State, error) { return n.state, nil }

// post sends a request as the engine does, and returns the response's status and body.
func post(t testing.TB, d *Driver, method, body string) (int, string) {
	t.Helper()
	w := httptest.NewRecorder()
	d.Handler().ServeHTTP(w, httptest.NewRequest("POST", "/"+method, strings.NewReader(body)))
	return w.Code, strings.TrimSpace(w.Body.String())
}

func newDriver(t testing.TB, n *fakeNode) *Driver {
	t.Helper()
	d, err := New(n, n, n, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return d
}

var randomValues = regexp.MustCompile(`[0-9a-f]{16}/|[0-9a-f:]{17}"`) // pools and MACs

// The requests were recorded from Docker 20.10.24 while it created and removed networks and
// containers. Pool IDs appear as "p/SUBNET" in the recording.
func TestRecordedRequests(t *testing.T) {
	requests, err := os.ReadFile("testdata/requests.txt")
	if err != nil {
		t.Fatal(err)
	}
	n := newNode()
	d := newDriver(t, n)
	pools := map[string]string{}
	var out bytes.Buffer
	for line := range strings.Lines(string(requests)) {
		method, body, _ := strings.Cut(strings.TrimSpace(line), " ")
		for recorded, pool := range pools {
			body = strings.ReplaceAll(body, recorded, pool)
		}
		code, answer := post(t, d, method, body)
		if method == "IpamDriver.RequestPool" {
			var p poolReply
			if err := json.Unmarshal([]byte(answer), &p); err != nil {
				t.Fatal(err)
			}
			pools["p/"+p.Pool] = p.PoolID
		}
		for _, s := range n.calls {
			fmt.Fprintf(&out, "\t%s\n", s)
		}
		n.calls = n.calls[:0]
		fmt.Fprintf(&out, "%s: %d %s\n", method, code, randomValues.ReplaceAllString(answer, "RANDOM"))
	}
	const file = "testdata/answers.txt"
	if os.Getenv("UPDATE") != "" {
		if err := os.WriteFile(file, out.Bytes(), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(string(want), out.String()); d != "" {
		t.Errorf("responses differ from %s (UPDATE=1 rewrites it):\n%s", file, d)
	}
}

const (
	net1 = "b36ba0131096f3450e67743a5d52e5d1bff987ca8ed6565732eb4e744abd0da8"
	ep1  = "4413cef49c526e64842e35eb81782dab72d10b76d63239334fe2a2aa8d2e0fe9"
)

// driverWithNetwork returns a driver with one network, whose Docker ID is net1.
func driverWithNetwork(t testing.TB) (*fakeNode, *Driver) {
	n := newNode()
	s := overlay.Subnet{Prefix: netip.MustParsePrefix("10.9.0.0/24"), Gateway: netip.MustParseAddr("10.9.0.1"), Aux: map[string]netip.Addr{"x": netip.MustParseAddr("10.9.0.5")}}
	n.networks["a1"] = overlay.Network{ID: "a1", NetworkSpec: overlay.NetworkSpec{Name: "app", Driver: overlay.DriverOverlay, Labels: map[string]string{LabelNetwork: net1}, Subnets: []overlay.Subnet{s}}}
	d := newDriver(t, n)
	if code, reply := post(t, d, "NetworkDriver.CreateNetwork", `{"NetworkID":"`+net1+`","Options":{"com.docker.network.generic":{"heddle.id":"a1"}},"IPv4Data":[{"AddressSpace":"heddle","Pool":"10.9.0.0/24"}]}`); code != 200 {
		t.Fatal(reply)
	}
	return n, d
}

func TestInvalidRequests(t *testing.T) {
	for _, tc := range []struct{ method, body, want string }{
		{"NetworkDriver.CreateNetwork", `{"NetworkID":"3897befe2464","Options":{"com.docker.network.generic":{"heddle.id":"a1"}},"IPv4Data":[{"AddressSpace":"LocalDefault","Pool":"172.17.0.0/16"}]}`, "add --ipam-driver heddle"},
		{"NetworkDriver.CreateNetwork", `{"NetworkID":"3897befe2464","Options":{"com.docker.network.generic":{"heddle.id":"b2"}}}`, `"b2" is not known`},
		{"NetworkDriver.CreateNetwork", `{"NetworkID":"3897befe2464","IPv4Data":[{"AddressSpace":"heddle","Pool":"10.1.0.0/24"}]}`, "create the network again"},
		{"NetworkDriver.CreateNetwork", `{"NetworkID":"3897befe2464","Options":{"com.docker.network.generic":{"driver":"host"}}}`, "unsupported driver"},
		{"NetworkDriver.CreateNetwork", `{"NetworkID":"../x"}`, "invalid ID"},
		{"NetworkDriver.CreateNetwork", `{"NetworkID":`, "invalid request from Docker"},
		{"NetworkDriver.CreateNetwork", `{} {}`, "trailing data"},
		{"NetworkDriver.CreateNetwork", `[1]`, "invalid request from Docker"},
		{"NetworkDriver.CreateEndpoint", `{"NetworkID":"3897befe2464","EndpointID":"` + ep1 + `"}`, "not known to heddle"},
		{"NetworkDriver.CreateEndpoint", `{"NetworkID":"` + net1 + `","EndpointID":"x"}`, "invalid ID"},
		{"NetworkDriver.CreateEndpoint", `{"NetworkID":"` + net1 + `","EndpointID":"` + ep1 + `"}`, "no address"},
		{"NetworkDriver.CreateEndpoint", `{"NetworkID":"` + net1 + `","EndpointID":"` + ep1 + `","Interface":{"Address":"10.9.0.2"}}`, "expected CIDR notation"},
		{"NetworkDriver.Join", `{"NetworkID":"` + net1 + `","EndpointID":"` + ep1 + `","SandboxKey":"/x"}`, "start the container again"},
		{"NetworkDriver.ProgramExternalConnectivity", `{"EndpointID":"` + ep1 + `"}`, "start the container again"},
		{"NetworkDriver.ProgramExternalConnectivity", `{"EndpointID":"` + ep1 + `","Options":{"com.docker.network.portmap":[{"Proto":33,"Port":80}]}}`, "tcp, udp or sctp"},
		{"NetworkDriver.ProgramExternalConnectivity", `{"EndpointID":"` + ep1 + `","Options":{"com.docker.network.portmap":[{"Proto":6,"Port":80,"HostPort":8000,"HostPortEnd":8010}]}}`, "from 8000-8010"},
		{"IpamDriver.RequestPool", `{"Pool":"10.9.0.0/24","Options":{"heddle.id":"b2"}}`, `"b2" is not known`},
		{"IpamDriver.RequestPool", `{"Pool":"10.8.0.0/24","Options":{"heddle.id":"a1"}}`, "no subnet 10.8.0.0/24"},
		{"IpamDriver.RequestPool", `{"Pool":"0.0.0.0/31"}`, "/8 to /30"},
		{"IpamDriver.RequestPool", `{"Pool":"0.0.0.0/0"}`, "needs a prefix length"},
		{"IpamDriver.RequestPool", `{"Pool":"ten"}`, `invalid --subnet "ten"`},
		{"IpamDriver.RequestPool", `{"Pool":"10.8.0.0/31"}`, "/8 to /30"},
		{"IpamDriver.RequestAddress", `{"PoolID":"x"}`, "does not belong to heddle"},
		{"IpamDriver.RequestAddress", `{"PoolID":"b2/10.9.0.0/24"}`, "recreate it with -d heddle"},
		{"IpamDriver.RequestAddress", `{"PoolID":"a1/10.9.0.0/24","Address":"10.8.0.1"}`, "not in subnet"},
		{"IpamDriver.RequestAddress", `{"PoolID":"a1/10.9.0.0/24","Address":"10.9.0.9","Options":{"RequestAddressType":"com.docker.network.gateway"}}`, "is 10.9.0.1, not"},
	} {
		n, d := driverWithNetwork(t)
		code, reply := post(t, d, tc.method, tc.body)
		var e struct{ Err string }
		if err := json.Unmarshal([]byte(reply), &e); code == 200 || err != nil || !strings.Contains(e.Err, tc.want) || strings.Contains(e.Err, "\n") {
			t.Errorf("%s %s: got %d %s, want an error containing %q", tc.method, tc.body, code, reply, tc.want)
		}
		if len(n.attached)+len(n.used) > 0 || len(n.networks) != 1 {
			t.Errorf("%s %s left partial state behind", tc.method, tc.body)
		}
	}
}

// Requests are idempotent, because the engine retries those that got no response.
func TestRequestsAreIdempotent(t *testing.T) {
	n, d := driverWithNetwork(t)
	for _, r := range []struct{ method, body string }{
		{"NetworkDriver.CreateNetwork", `{"NetworkID":"` + net1 + `"}`},
		{"NetworkDriver.Leave", `{"NetworkID":"` + net1 + `","EndpointID":"` + ep1 + `"}`},
		{"NetworkDriver.DeleteEndpoint", `{"NetworkID":"` + net1 + `","EndpointID":"` + ep1 + `"}`},
		{"NetworkDriver.RevokeExternalConnectivity", `{"NetworkID":"` + net1 + `","EndpointID":"` + ep1 + `"}`},
		{"NetworkDriver.DeleteNetwork", `{"NetworkID":"3897befe2464"}`},
		{"IpamDriver.ReleaseAddress", `{"PoolID":"a1/10.9.0.0/24","Address":"10.9.0.8"}`},
		{"IpamDriver.ReleasePool", `{"PoolID":"unknown"}`},
	} {
		for range 2 {
			if code, reply := post(t, d, r.method, r.body); code != 200 {
				t.Errorf("%s %s: %s", r.method, r.body, reply)
			}
		}
	}
	if len(n.networks) != 1 {
		t.Error("a network was removed")
	}
}

// The engine retries an interrupted call with an empty body. That must fail rather than be treated
// as a request for default values.
func TestEmptyRetryIsRejected(t *testing.T) {
	for _, method := range []string{
		"NetworkDriver.CreateNetwork", "NetworkDriver.DeleteNetwork", "NetworkDriver.CreateEndpoint", "NetworkDriver.DeleteEndpoint",
		"NetworkDriver.Join", "NetworkDriver.Leave", "NetworkDriver.ProgramExternalConnectivity", "NetworkDriver.RevokeExternalConnectivity",
		"IpamDriver.RequestPool", "IpamDriver.ReleasePool", "IpamDriver.RequestAddress", "IpamDriver.ReleaseAddress",
	} {
		_, d := driverWithNetwork(t)
		for _, body := range []string{"", "\n"} {
			if code, reply := post(t, d, method, body); code == 200 || !strings.Contains(reply, "run the command again") {
				t.Errorf("%s %q: %d %s", method, body, code, reply)
			}
		}
		if len(d.pools) > 0 {
			t.Errorf("%s: an empty request allocated a pool", method)
		}
	}
}

// After a restart with no reachable manager, the engine's startup requests succeed and containers
// can be started and removed.
func TestWithoutManagers(t *testing.T) {
	n, _ := driverWithNetwork(t)
	n.down = overlay.Errorf(overlay.Unavailable, "no manager is reachable")
	d := newDriver(t, n)
	for _, r := range []struct{ method, body string }{
		{"Plugin.Activate", ""},
		{"NetworkDriver.CreateNetwork", `{"NetworkID":"` + net1 + `"}`},
		{"IpamDriver.RequestPool", `{"Options":{"heddle.id":"a1"}}`},
		{"IpamDriver.RequestAddress", `{"PoolID":"a1/10.9.0.0/24","Options":{"RequestAddressType":"com.docker.network.gateway"}}`},
		{"IpamDriver.RequestAddress", `{"PoolID":"a1/10.9.0.0/24","Address":"10.9.0.5"}`},
		{"IpamDriver.RequestAddress", `{"PoolID":"a1/10.9.0.0/24"}`},
		{"NetworkDriver.CreateEndpoint", `{"NetworkID":"` + net1 + `","EndpointID":"` + ep1 + `","Interface":{"Address":"10.9.0.2/24"}}`},
		{"NetworkDriver.Join", `{"NetworkID":"` + net1 + `","EndpointID":"` + ep1 + `","SandboxKey":"/run/docker/netns/x"}`},
		{"NetworkDriver.DeleteEndpoint", `{"NetworkID":"` + net1 + `","EndpointID":"` + ep1 + `"}`},
	} {
		if code, reply := post(t, d, r.method, r.body); code != 200 {
			t.Errorf("%s %s: %s", r.method, r.body, reply)
		}
	}
	if len(n.attached) > 0 {
		t.Error("the endpoint was not detached")
	}
	if code, reply := post(t, d, "NetworkDriver.DeleteNetwork", `{"NetworkID":"`+net1+`"}`); code == 200 || !strings.Contains(reply, "no manager") {
		t.Errorf("the network was removed without a manager: %s", reply)
	}
}

// If the daemon dies before confirming a new network, the engine's retry completes the creation.
// Without a retry, the network is removed.
func TestCrashDuringCreateNetwork(t *testing.T) {
	const request = `{"NetworkID":"` + net1 + `","IPv4Data":[{"AddressSpace":"heddle","Pool":"10.9.0.0/24"}]}`
	for _, retried := range []bool{true, false} {
		n := newNode()
		d := newDriver(t, n)
		var p poolReply
		_, reply := post(t, d, "IpamDriver.RequestPool", `{"Pool":"10.9.0.0/24"}`)
		if err := json.Unmarshal([]byte(reply), &p); err != nil {
			t.Fatal(err)
		}
		_, _ = post(t, d, "IpamDriver.RequestAddress", `{"PoolID":"`+p.PoolID+`","Options":{"RequestAddressType":"com.docker.network.gateway"}}`)
		n.createErr = overlay.Errorf(overlay.Unavailable, "killed")
		if code, reply := post(t, d, "NetworkDriver.CreateNetwork", request); code == 200 || len(n.networks) != 1 {
			t.Fatal(reply, n.networks)
		}
		d = newDriver(t, n)
		if retried {
			if code, reply := post(t, d, "NetworkDriver.CreateNetwork", request); code != 200 {
				t.Error(reply)
			}
			if code, reply := post(t, d, "IpamDriver.RequestAddress", `{"PoolID":"`+p.PoolID+`"}`); code != 200 {
				t.Error(reply)
			}
		}
		d.removeAbandoned(t.Context())
		if len(n.networks) != 1 {
			t.Error("the network was removed before pendingTimeout")
		}
		for dockerID, m := range d.state.Pending {
			d.state.Pending[dockerID] = PendingNetwork{m.Since.Add(-pendingTimeout), m.Pools}
		}
		d.removeAbandoned(t.Context())
		if want := map[bool]int{true: 1}[retried]; len(n.networks) != want || len(d.state.Pending) > 0 {
			t.Errorf("retried=%t: got networks %v, pending %v", retried, n.networks, d.state.Pending)
		}
	}
}

// heddle does not choose a subnet for an existing segment. An ipvlan container gets no MAC address,
// and in L3 mode it gets an on-link default route.
func TestMacvlanAndIPvlan(t *testing.T) {
	for _, tc := range []struct{ driver, mode, subnet, refused, mac, route string }{
		{"macvlan", "", "", "add --subnet, --gateway", "", ""},
		{"macvlan", "", "10.9.0.0/24", "", `"MacAddress"`, `"Gateway":"10.9.0.1"`},
		{"ipvlan", "", "10.9.0.0/24", "", `{}`, `"Gateway":"10.9.0.1"`},
		{"ipvlan", "l3", "", "", `{}`, `"StaticRoutes":[{"Destination":"0.0.0.0/0","RouteType":1,`},
	} {
		d := newDriver(t, newNode())
		must := func(method, body, want string) (answer string) {
			t.Helper()
			if _, answer = post(t, d, method, body); !strings.Contains(answer, want) {
				t.Errorf("%+v: %s: %s; want %s", tc, method, answer, want)
			}
			return answer
		}
		var p poolReply
		if err := json.Unmarshal([]byte(must("IpamDriver.RequestPool", `{"Pool":"`+tc.subnet+`"}`, "PoolID")), &p); err != nil {
			t.Fatal(err)
		}
		must("IpamDriver.RequestAddress", `{"PoolID":"`+p.PoolID+`","Options":{"RequestAddressType":"com.docker.network.gateway"}}`, "Address")
		options := `{"driver":"` + tc.driver + `","parent":"eth0"}`
		if tc.mode != "" {
			options = strings.Replace(options, "{", `{"ipvlan_mode":"`+tc.mode+`",`, 1)
		}
		must("NetworkDriver.CreateNetwork", `{"NetworkID":"`+net1+`","Options":{"com.docker.network.generic":`+options+`},"IPv4Data":[{"AddressSpace":"heddle","Pool":"`+p.Pool+`"}]}`, tc.refused)
		if tc.refused != "" {
			continue
		}
		at := strings.Replace(p.Pool, ".0/", ".7/", 1)
		must("NetworkDriver.CreateEndpoint", `{"NetworkID":"`+net1+`","EndpointID":"`+ep1+`","Interface":{"Address":"`+at+`"}}`, tc.mac)
		must("NetworkDriver.Join", `{"NetworkID":"`+net1+`","EndpointID":"`+ep1+`","SandboxKey":"/x"}`, tc.route)
	}
}

// The allow-address and allow-source driver options are passed on in the attach request.
func TestAllowAddressOptions(t *testing.T) {
	n := newNode()
	d := newDriver(t, n)
	var p poolReply
	_, answer := post(t, d, "IpamDriver.RequestPool", `{"Pool":"10.9.0.0/24"}`)
	if err := json.Unmarshal([]byte(answer), &p); err != nil {
		t.Fatal(err)
	}
	post(t, d, "NetworkDriver.CreateNetwork", `{"NetworkID":"`+net1+`","IPv4Data":[{"AddressSpace":"heddle","Pool":"`+p.Pool+`"}]}`)
	create := func(options string) string {
		_, answer := post(t, d, "NetworkDriver.CreateEndpoint", `{"NetworkID":"`+net1+`","EndpointID":"`+ep1+`","Interface":{"Address":"10.9.0.2/24"},"Options":`+options+`}`)
		return answer
	}
	if got := create(`{"allow-source":"192.168.50"}`); !strings.Contains(got, `invalid allow-source \"192.168.50\"`) {
		t.Errorf("invalid subnet: got %s, want an error", got)
	}
	create(`{"allow-address":"10.9.0.50 10.9.0.51","allow-source":"192.168.50.0/24"}`)
	post(t, d, "NetworkDriver.Join", `{"NetworkID":"`+net1+`","EndpointID":"`+ep1+`","SandboxKey":"/x"}`)
	for _, e := range n.attached {
		if fmt.Sprint(e.Allow) == "{[10.9.0.50 10.9.0.51] [192.168.50.0/24]}" {
			return
		}
	}
	t.Errorf("no endpoint has the allowed addresses: %+v", n.attached)
}

// An address that the engine could not release while heddle was down is still reused at the
// container's next start.
func TestReleaseKeepsAddressForReuse(t *testing.T) {
	n, d := driverWithNetwork(t)
	at := netip.MustParsePrefix("10.9.0.7/24")
	e := overlay.Endpoint{ID: "e1", Name: "web", NetworkID: "a1", IPv4: at, Labels: map[string]string{LabelEndpoint: ep1}}
	n.attached[e.ID] = e
	if err := d.Release(t.Context(), e); err != nil || len(n.attached) > 0 {
		t.Fatalf("Release returned %v and left %v attached", err, n.attached)
	}
	if _, reply := post(t, d, "IpamDriver.RequestAddress", `{"PoolID":"a1/10.9.0.0/24"}`); !strings.Contains(reply, at.String()) {
		t.Errorf("the next container got %s, want the released address", reply)
	}
}

// A container gets its static address regardless of the order in which containers start after a
// reboot.
func TestStaticAddressIsSetAside(t *testing.T) {
	n, d := driverWithNetwork(t)
	request := func(static string) string {
		t.Helper()
		code, reply := post(t, d, "IpamDriver.RequestAddress", `{"PoolID":"a1/10.9.0.0/24","Address":"`+static+`"}`)
		if code != 200 {
			t.Fatal(reply)
		}
		var parsed struct{ Address netip.Prefix }
		if err := json.Unmarshal([]byte(reply), &parsed); err != nil {
			t.Fatal(err)
		}
		return parsed.Address.Addr().String()
	}
	dynamic, static := request(""), request("10.9.0.3")
	for range 2 { // first the engine restarts, then the daemon too
		for _, a := range []string{dynamic, static} {
			if code, reply := post(t, d, "IpamDriver.ReleaseAddress", `{"PoolID":"a1/10.9.0.0/24","Address":"`+a+`"}`); code != 200 {
				t.Fatal(reply)
			}
		}
		first, second := request(""), request("")
		if first != dynamic || second == static {
			t.Errorf("got %s and %s; want %s first, and never the static address %s", first, second, dynamic, static)
		}
		request(static)
		if code, reply := post(t, d, "IpamDriver.ReleaseAddress", `{"PoolID":"a1/10.9.0.0/24","Address":"`+second+`"}`); code != 200 {
			t.Fatal(reply)
		}
		var err error
		if d, err = New(n, n, n, d.log); err != nil {
			t.Fatal(err)
		}
	}
}

func FuzzRequests(f *testing.F) {
	requests, err := os.ReadFile("testdata/requests.txt")
	if err != nil {
		f.Fatal(err)
	}
	for line := range strings.Lines(string(requests)) {
		method, body, _ := strings.Cut(strings.TrimSpace(line), " ")
		f.Add(method, strings.ReplaceAll(body, "p/", "a1/"))
	}
	f.Fuzz(func(t *testing.T, method, body string) {
		if !regexp.MustCompile(`^[A-Za-z]+\.[A-Za-z]+$`).MatchString(method) {
			t.Skip()
		}
		_, d := driverWithNetwork(t)
		code, reply := post(t, d, method, body)
		if code != 404 && !json.Valid([]byte(reply)) {
			t.Errorf("%s %q: %s", method, body, reply)
		}
	})
}
