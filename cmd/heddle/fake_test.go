package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/diag/problems"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/disk/autolock"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/traffic"
)

// epoch is the current time in every test.
var epoch = time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)

const (
	secretToken = "HDL1-secret" // passed to join; must never appear in any output
	freshToken  = "HDL1-fresh"

	managerToken = "HDL1-manager"
)

// fakeDaemon serves the real local API from in-memory data and records the requests.
type fakeDaemon struct {
	tooOld   bool // it is below overlay.MinLevel
	socket   string
	contexts contexts

	mu             sync.Mutex
	requests       []string
	namespace      string   // namespace of an attached workload, unless the request names one
	unacked        []string // nodes that do not acknowledge changes
	notMember      bool     // the node is not in a cluster
	removed        bool     // the node was removed from its cluster
	noManager      bool     // no manager is reachable
	neverConnected bool     // no manager has been reachable since the start
	controlChars   bool     // responses contain control characters
	networks       []overlay.NetworkRow
	nodes          []overlay.NodeRow
	tokens         []overlay.TokenRow
	endpoints      []overlay.Endpoint
	services       []overlay.ServiceRow
	problems       []string
	problemList    []problem.Problem
	detached       chan string  // receives the names of detached workloads, unless it is full
	events         []event.Page // queued responses
}

func startFake(t *testing.T) *fakeDaemon {
	t.Helper()
	dir, err := os.MkdirTemp("", "heddle") // t.TempDir can be too long for a socket path
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	d := &fakeDaemon{
		socket: filepath.Join(dir, "heddle.sock"), contexts: contexts(filepath.Join(dir, "config")), detached: make(chan string, 16),
		networks: sampleNetworks(), nodes: sampleNodes(), tokens: sampleTokens(), endpoints: sampleEndpoints(),
		services: sampleServices(),
	}
	l, err := net.Listen("unix", d.socket)
	if err != nil {
		t.Fatal(err)
	}
	api, alone := local.NewHandler(d), local.NewHandler(partitionedDaemon{d})
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		route, hasLevel := strings.CutPrefix(r.URL.RequestURI(), fmt.Sprint("/level/", overlay.MinLevel))
		if d.tooOld && (hasLevel || route == "/v1/doctor/ports") {
			http.NotFound(w, r)
			return
		}
		line := r.Method + " " + route
		if len(body) > 0 {
			line += " " + string(bytes.TrimSpace(body))
		}
		d.mu.Lock()
		d.requests = append(d.requests, line)
		d.mu.Unlock()
		r.Body = io.NopCloser(bytes.NewReader(body))
		e := &exchange{ResponseWriter: w, status: http.StatusOK}
		if d.noManager {
			alone.ServeHTTP(e, r)
		} else {
			api.ServeHTTP(e, r)
		}
		e.check(t, httptest.NewRequest(r.Method, route, nil), body)
	}))
	s.Listener.Close()
	s.Listener = l
	s.Start()
	t.Cleanup(s.Close)
	return d
}

// exec runs a command line against the fake and returns its exit code and output.
func (d *fakeDaemon) exec(ctx context.Context, stdin string, env map[string]string, args ...string) (code int, stdout, stderr string) {
	var out, err bytes.Buffer
	c := &cli{
		in: strings.NewReader(stdin), out: &out, err: &err, now: func() time.Time { return epoch }, target: target{contexts: d.contexts, minCompletionTimeout: time.Minute},
		env: func(k string) string {
			if v, ok := env[k]; ok || k != "HEDDLE_SOCKET" {
				return v
			}
			return d.socket
		},
	}
	code = c.run(ctx, args)
	return code, out.String(), err.String()
}

// takeRequests returns the requests since the last call.
func (d *fakeDaemon) takeRequests() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	r := d.requests
	d.requests = nil
	return r
}

func (d *fakeDaemon) Init(_ context.Context, r overlay.InitRequest) (overlay.MemberReply, error) {
	if !d.notMember {
		return overlay.MemberReply{}, overlay.Errorf(overlay.Exists, "this node is already in a cluster; run `heddle leave` first")
	}
	reply := overlay.MemberReply{Node: id[overlay.NodeID]("a1"), Role: overlay.Manager, Join: "heddle join 192.0.2.1 --token " + freshToken}
	if r.Autolock {
		reply.UnlockKey = "HDLKEY-1-NEW"
	}
	return reply, nil
}

func (d *fakeDaemon) Join(_ context.Context, r overlay.JoinRequest) (overlay.MemberReply, error) {
	if r.Token == managerToken {
		d.nodes[1].Role = overlay.Manager
		return overlay.MemberReply{Node: d.nodes[1].ID, Role: overlay.Manager}, nil
	}
	if r.Token != secretToken {
		return overlay.MemberReply{}, overlay.Errorf(overlay.Denied, "the token is not valid for this cluster; run `heddle token create worker` on a manager")
	}
	return overlay.MemberReply{Node: id[overlay.NodeID]("b2"), Role: overlay.Worker}, nil
}

func (d *fakeDaemon) Leave(_ context.Context, force bool) error {
	if !force {
		return overlay.Errorf(overlay.InUse, "workloads are attached on this node (db, web); detach them, or add --force")
	}
	return nil
}

func (d *fakeDaemon) Resolve(_ context.Context, r overlay.ResolveRequest) (overlay.ResolveReply, error) {
	if err := r.Validate(); err != nil {
		return overlay.ResolveReply{}, err
	}
	if r.Name != "web" {
		return overlay.ResolveReply{}, overlay.Errorf(overlay.NotFound, "%s not found in network %s; run `heddle endpoint ls --filter network=%s` to list workloads", r.Name, r.Network, r.Network)
	}
	return overlay.ResolveReply{Addrs: []netip.Addr{netip.MustParseAddr("10.64.0.10"), netip.MustParseAddr("fd00::a")}}, nil
}

func (d *fakeDaemon) Recover(context.Context, overlay.RecoverRequest) (overlay.Recovery, error) {
	if d.notMember {
		return overlay.Recovery{}, overlay.Errorf(overlay.NotMember, "this node is not in a cluster")
	}
	return overlay.Recovery{
		Epoch: 2, Removed: []string{"beta", "gamma"}, Demoted: []string{"delta"}, Silent: []string{"eta"},
		Learned: overlay.Learned{Networks: 1, Leases: 3}, Lost: []string{"service shop: make it again with `heddle service create`"},
	}, nil
}

func (d *fakeDaemon) Unlock(_ context.Context, r local.UnlockRequest) error {
	_, err := autolock.ParseKey(r.Key)
	return err
}

func (d *fakeDaemon) Status(context.Context) (overlay.Status, error) {
	if d.removed {
		return overlay.Status{Version: "v1", Name: "alpha", Cluster: sampleStatus().Cluster, Problems: []string{"this node was removed"}}, nil
	}
	if d.notMember {
		return overlay.Status{Version: "v1", Name: "alpha"}, nil
	}
	s := sampleStatus()
	s.Problems, s.ProblemList = d.problems, d.problemList
	if d.controlChars {
		taint(reflect.ValueOf(&s))
	}
	return s, nil
}

func (d *fakeDaemon) Doctor(context.Context) (overlay.Diagnosis, error) {
	g := overlay.Diagnosis{Name: "alpha", Version: "v1", Member: true, Drift: []overlay.DriftRow{}, Findings: []overlay.Finding{
		{Name: "daemon", Verdict: overlay.Good, Found: "it answers"},
		{Name: "port 5377/tcp", Verdict: overlay.Good, Found: "the control port: beta, gamma"},
	}}
	g.ProblemList = d.problemList
	if len(d.problems) > 0 {
		g.Repaired = map[string]uint64{"fdb": 3, "link": 1}
		g.Drift = append(g.Drift, overlay.DriftRow{What: "link", Where: "heddle-b1/ep-e1", Found: "missing", Do: "add link heddle-b1/ep-e1 veth peer web/eth0"})
		g.Findings = append(g.Findings,
			overlay.Finding{Name: "firewall", Verdict: overlay.Problem, Found: "a rule in the chain `inet f in` drops what other nodes send to 4789/udp", Mend: "nft delete rule inet f in handle 4"},
			overlay.Finding{Name: "link MTU", Verdict: overlay.Warning, Found: "1500 here and 1400 on beta: networks that both take part in use the smaller", Mend: "ip link set LINK mtu 1500   # on beta"})
	}
	if d.controlChars {
		taint(reflect.ValueOf(&g))
	}
	return g, nil
}

func (d *fakeDaemon) AllProblems(context.Context) ([]problem.NodeReport, error) {
	return []problem.NodeReport{problems.NoAnswer("beta", "it is down")}, nil
}

func (d *fakeDaemon) DoctorOf(ctx context.Context, _ string) ([]overlay.Diagnosis, error) {
	here, _ := d.Doctor(ctx)
	return []overlay.Diagnosis{here, {Name: "beta", Version: "v1", Member: true, Findings: []overlay.Finding{
		{Name: "daemon", Verdict: overlay.Problem, Found: "it has not answered within 5s", Mend: "systemctl status heddle   # on beta"},
	}}}, nil
}

func (d *fakeDaemon) Attach(_ context.Context, r overlay.AttachRequest) (overlay.AttachReply, error) {
	if r.Network != "blue" {
		return overlay.AttachReply{}, overlay.Errorf(overlay.NotFound, "network %q not found; run `heddle network ls` to list networks", r.Network)
	}
	e := sampleEndpoints()[0]
	e.Name, e.Namespace, e.Interface = r.Name, "/run/netns/"+r.Name, "eth0"
	switch {
	case r.Host:
		e.Namespace, e.Interface, e.DNS = "", "heddle0", r.DNS
	case r.Netns != "":
		e.Namespace = r.Netns
	case r.PID != 0:
		e.Namespace = fmt.Sprintf("/proc/%d/ns/net", r.PID)
	case d.namespace != "":
		e.Namespace = d.namespace
	}
	reply := overlay.AttachReply{Endpoint: e, Silent: d.unacked}
	if d.controlChars {
		taint(reflect.ValueOf(&reply))
	}
	return reply, nil
}

func (d *fakeDaemon) Detach(_ context.Context, r overlay.DetachRequest) (overlay.DetachReply, error) {
	if r.Name == "nobody" {
		return overlay.DetachReply{}, overlay.Errorf(overlay.NotFound, "nobody is not attached on this node; run `heddle endpoint ls --local` to list workloads")
	}
	select {
	case d.detached <- r.Name:
	default:
	}
	return overlay.DetachReply{Silent: d.unacked}, nil
}

func (d *fakeDaemon) RotateKeys(context.Context) error { return nil }

func (d *fakeDaemon) AllTraffic(context.Context) ([]traffic.Reading, error) {
	return []traffic.Reading{{Node: "n1", Endpoints: []traffic.Counters{{Endpoint: "e1", Received: 1000, Sent: 2000}}}}, nil
}

func (d *fakeDaemon) Copy(context.Context) (overlay.Copy, error) {
	c := overlay.Copy{Revision: 41, Age: 83 * time.Second, Networks: d.networks[:1], Nodes: d.nodes, Endpoints: d.endpoints[:2], Services: d.services[:1]}
	if d.neverConnected {
		c.Age = -1
	}
	return c, nil
}

func (d *fakeDaemon) Cluster() calls.Cluster { return fakeCluster{d} }

// id pads a prefix to a full ID.
func id[T ~string](begin string) T { return T((begin + strings.Repeat("0", 32))[:32]) }

func sampleNodes() []overlay.NodeRow {
	return []overlay.NodeRow{
		{ID: id[overlay.NodeID]("a1"), Name: "alpha", Addr: "192.0.2.1:5377", Role: overlay.Manager, Status: "ready", Availability: overlay.Active, ManagerStatus: "Leader", Version: "v1", Number: 1, Self: true},
		{ID: id[overlay.NodeID]("b2"), Name: "beta", Addr: "192.0.2.2:5377", Role: overlay.Worker, Status: "down", Availability: overlay.Drain, Version: "v1", Number: 2},
		{ID: id[overlay.NodeID]("b3"), Name: "gamma", Addr: "192.0.2.3:5377", Role: overlay.Worker, Status: "ready", Availability: overlay.Active, Version: "v2", Number: 3},
	}
}

func sampleEndpoints() []overlay.Endpoint {
	return []overlay.Endpoint{
		{
			ID: id[overlay.EndpointID]("e1"), Name: "web", Node: id[overlay.NodeID]("a1"), NodeName: "alpha", NetworkID: id[overlay.NetworkID]("b1"), NetworkName: "blue",
			IPv4: netip.MustParsePrefix("10.64.0.2/24"), IPv6: netip.MustParsePrefix("fd00:20::2/64"), MAC: overlay.MAC{2, 0, 0, 0, 0, 1}, State: overlay.EndpointReady,
			Interface: "eth0", Namespace: "/run/netns/web", Service: "shop", Labels: map[string]string{"tier": "front"}, Health: "unhealthy: dial tcp 10.64.0.2:80: connect: connection refused",
			Publish: []overlay.Publish{{Port: 8080, Target: 80, Proto: "tcp"}, {Addr: netip.MustParseAddr("192.0.2.1"), Port: 30000, Target: 53, Proto: "udp"}},
		},
		{
			ID: id[overlay.EndpointID]("e2"), Name: "db", Node: id[overlay.NodeID]("b2"), NodeName: "beta", NetworkID: id[overlay.NetworkID]("b1"), NetworkName: "blue",
			IPv4: netip.MustParsePrefix("10.64.0.3/24"), MAC: overlay.MAC{2, 0, 0, 0, 0, 2}, State: overlay.EndpointReady, Labels: map[string]string{"tier": "back", "gold": ""}, Health: "healthy",
		},
		{
			ID: id[overlay.EndpointID]("e3"), Name: "web", Node: id[overlay.NodeID]("b2"), NodeName: "beta", NetworkID: id[overlay.NetworkID]("b4"), NetworkName: "red",
			IPv6: netip.MustParsePrefix("fd00:30::2/64"), MAC: overlay.MAC{2, 0, 0, 0, 0, 3}, State: overlay.EndpointFailed,
		},
	}
}

func sampleNetworks() []overlay.NetworkRow {
	cidr := netip.MustParsePrefix
	return []overlay.NetworkRow{
		{
			ID: id[overlay.NetworkID]("b1"), Name: "blue", Driver: "overlay", Scope: "cluster", VNI: 8388608, EnableIPv4: true, EnableIPv6: true, MTU: 1450,
			IPAM: overlay.IPAMRow{Config: []overlay.IPAMConfigRow{
				{Addresses: 253, Leased: 16, InUse: 2, Subnet: cidr("10.64.0.0/24"), Gateway: netip.MustParseAddr("10.64.0.1")},
				{Addresses: 253, Leased: 16, InUse: 2, Subnet: cidr("fd00:20::/64"), Gateway: netip.MustParseAddr("fd00:20::1")},
			}},
			Labels: map[string]string{"team": "a"}, Options: map[string]string{"mtu": "1450"}, Endpoints: sampleEndpoints()[:2],
			Participants: []overlay.ParticipantRow{{Node: id[overlay.NodeID]("a1"), Name: "alpha", Leased: 8}, {Node: id[overlay.NodeID]("b2"), Name: "beta", Leased: 8}},
		},
		{
			ID: id[overlay.NetworkID]("b4"), Name: "red", Driver: "overlay", Scope: "cluster", VNI: 8388609, EnableIPv6: true, Internal: true,
			IPAM:   overlay.IPAMRow{Config: []overlay.IPAMConfigRow{{Subnet: cidr("fd00:30::/64"), Gateway: netip.MustParseAddr("fd00:30::1")}}},
			Labels: map[string]string{"team": "b"}, Participants: []overlay.ParticipantRow{{Node: id[overlay.NodeID]("b2"), Name: "beta", Leased: 8}},
		},
	}
}

func sampleTokens() []overlay.TokenRow {
	return []overlay.TokenRow{
		{ID: "7f3a", Role: overlay.Worker, Created: epoch.Add(-90 * time.Minute), Expires: epoch.Add(23 * time.Hour), Uses: -1},
		{ID: "91cc", Role: overlay.Manager, Created: epoch.Add(-48 * time.Hour), Expires: epoch.Add(-time.Second), Uses: 1},
		{ID: "b0b0", Role: overlay.Worker, Created: epoch.Add(-3 * time.Second), Uses: 5},
	}
}

func sampleStatus() overlay.Status {
	return overlay.Status{
		Version: "v1", Member: true, Cluster: string(id[overlay.NodeID]("cc")), Node: id[overlay.NodeID]("a1"), Name: "alpha", Role: overlay.Manager,
		Addr: "192.0.2.1:5377", DataPath: "192.0.2.1", Revision: 42, Networks: 1, Endpoints: sampleEndpoints()[:1],
		Ports:    []overlay.PortStatus{{Port: 5377, Proto: "tcp", Use: "control"}, {Port: 5378, Proto: "tcp+udp", Use: "gossip"}, {Port: 4789, Proto: "udp", Use: "VXLAN"}},
		Managers: []overlay.ManagerStatus{{Name: "alpha", Addr: "192.0.2.1:5377", Leader: true, Following: true}, {Name: "delta", Addr: "192.0.2.4:5377", Error: "refused"}},
		Peers: []overlay.PeerStatus{
			{Node: id[overlay.NodeID]("b2"), Name: "beta", Addr: "192.0.2.2:5378", State: "alive", LastProbe: epoch.Add(-300 * time.Millisecond), RTT: 412345 * time.Nanosecond},
			{Node: id[overlay.NodeID]("b3"), Name: "gamma", Addr: "192.0.2.3:5378", State: "unknown"},
			{Node: id[overlay.NodeID]("b4"), Name: "delta", Addr: "192.0.2.4:5378", State: "dead", Suspended: epoch.Add(-40 * time.Second)},
		},
		Keys:     sampleKeys(),
		Counters: map[string]uint64{"record-refused": 3, "frame-refused": 0},
	}
}
