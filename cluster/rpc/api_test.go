package rpc

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/heddle-net/heddle/cluster/control"
	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/floatingip/election"
	"github.com/heddle-net/heddle/overlay/httpjson"
	"github.com/heddle-net/heddle/overlay/tracing"
	"github.com/heddle-net/heddle/overlay/traffic"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var place = overlay.Place{Cluster: "c1", Epoch: 1}

// fakeBackend is a fake Backend and Source whose cluster state the test sets.
type fakeBackend struct {
	mu            sync.Mutex
	clusterState  overlay.ClusterState
	changed       chan struct{}
	beat          Heartbeat
	asked         []Caller
	grants        []overlay.NodeID
	whole         bool // Since reports false
	sinces        []uint64
	leader        overlay.NodeID // another manager that leads; "" is this one
	elected       chan struct{}  // closed when leader changes
	historyChecks map[string]int // calls to CheckHistory, by digest
}

func newStub() *fakeBackend {
	return &fakeBackend{historyChecks: map[string]int{}, changed: make(chan struct{}), beat: Heartbeat{Leader: "x", Commit: 1 << 40}, clusterState: overlay.ClusterState{V: 1, Level: 1, Place: place, Nodes: map[overlay.NodeID]overlay.Node{}}}
}

func (s *fakeBackend) Leader() (overlay.NodeID, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return cmp.Or(s.leader, "x"), s.leader == ""
}

func (s *fakeBackend) LeaderChanged() <-chan struct{}                           { return s.elected }
func (s *fakeBackend) Verify(context.Context) error                             { return nil }
func (s *fakeBackend) Networks(context.Context) ([]overlay.NetworkRow, error)   { return nil, nil }
func (s *fakeBackend) Endpoints(context.Context) ([]overlay.Endpoint, error)    { return nil, nil }
func (s *fakeBackend) Nodes(context.Context) ([]overlay.NodeRow, error)         { return nil, nil }
func (s *fakeBackend) Tokens(context.Context) ([]overlay.TokenRow, error)       { return nil, nil }
func (s *fakeBackend) RevokeToken(context.Context, string) error                { return nil }
func (s *fakeBackend) RemoveNetwork(context.Context, string) error              { return nil }
func (s *fakeBackend) Join(context.Context, JoinRequest) (r JoinReply, _ error) { return r, nil }
func (s *fakeBackend) UpdateNetwork(context.Context, string, overlay.NetworkUpdate) (r overlay.NetworkRow, _ error) {
	return r, nil
}

func (s *fakeBackend) Services(context.Context) ([]overlay.ServiceRow, error) { return nil, nil }

func (s *fakeBackend) Service(context.Context, string) (r overlay.ServiceRow, _ error) { return r, nil }

func (s *fakeBackend) RemoveService(context.Context, string) error { return nil }

func (s *fakeBackend) CreateService(context.Context, overlay.ServiceRequest) (r overlay.ServiceRow, _ error) {
	return r, nil
}

func (s *fakeBackend) UpdateService(context.Context, string, overlay.ServiceUpdate) (r overlay.ServiceRow, _ error) {
	return r, nil
}

func (s *fakeBackend) UpdateCluster(context.Context, overlay.ClusterUpdate) (p overlay.Params, _ error) {
	return p, nil
}

func (s *fakeBackend) Terms(context.Context, TermsRequest, netip.Addr) (t Terms, _ error) {
	return t, nil
}

func (s *fakeBackend) DialBack(context.Context, JoinRequest, netip.Addr) (r JoinReply, _ error) {
	return r, nil
}

func (s *fakeBackend) Network(context.Context, string) (r overlay.NetworkRow, _ error) {
	return r, nil
}

func (s *fakeBackend) CreateNetwork(context.Context, overlay.NetworkSpec) (r overlay.NetworkRow, _ error) {
	return r, nil
}

func (s *fakeBackend) UpdateNode(context.Context, string, overlay.NodeUpdate) (r overlay.NodeRow, _ error) {
	return r, nil
}

func (s *fakeBackend) RemoveNode(ctx context.Context, _ string, _ bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.asked = append(s.asked, CallerOf(ctx))
	return nil
}

func (s *fakeBackend) CreateToken(context.Context, overlay.TokenRequest) (r overlay.TokenReply, _ error) {
	return r, nil
}

func (s *fakeBackend) UnlockKey(context.Context) (k calls.UnlockKey, _ error) { return k, nil }
func (s *fakeBackend) ChangeUnlockKey(context.Context, calls.LockRequest) (k calls.UnlockKey, _ error) {
	return k, nil
}

func (s *fakeBackend) Addresses(context.Context) ([]overlay.FloatingRow, error) { return nil, nil }
func (s *fakeBackend) RemoveAddress(context.Context, string) error              { return nil }
func (s *fakeBackend) Vote(context.Context, election.Request) (v election.Votes, _ error) {
	return v, nil
}

func (s *fakeBackend) CreateAddress(context.Context, overlay.FloatingAddress) (r overlay.FloatingRow, _ error) {
	return r, nil
}
func (s *fakeBackend) Backup(context.Context) (b overlay.Backup, _ error) { return b, nil }
func (s *fakeBackend) Keys(context.Context) ([]overlay.KeyRow, error)     { return nil, nil }
func (s *fakeBackend) ReplaceKeys(context.Context, overlay.KeyChange) ([]overlay.KeyRow, error) {
	return nil, nil
}

func (s *fakeBackend) ClaimSubnet(context.Context, SubnetClaim) ([]netip.Prefix, error) {
	return nil, nil
}

func (s *fakeBackend) TokenRole(context.Context, string) (overlay.Role, error) {
	return overlay.Worker, nil
}

func (s *fakeBackend) RotateTokens(context.Context, overlay.TokenRequest) (r overlay.TokenReply, _ error) {
	return r, nil
}

func (s *fakeBackend) Grant(ctx context.Context, _ GrantRequest) (r GrantReply, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.grants = append(s.grants, CallerOf(ctx).Node)
	return r, nil
}

func (s *fakeBackend) Renew(context.Context) (c Certificate, _ error)                 { return c, nil }
func (s *fakeBackend) Leave(context.Context) error                                    { return nil }
func (*fakeBackend) ProbePorts(context.Context, PortsRequest) (r PortsReply, _ error) { return r, nil }

func (s *fakeBackend) UpdateSelf(context.Context, Addresses) (n overlay.Node, _ error) {
	return n, nil
}

func (s *fakeBackend) Release(context.Context, overlay.Signed) (g GrantReply, _ error) {
	return g, nil
}
func (s *fakeBackend) ManagerReady(context.Context, Ready) error       { return nil }
func (s *fakeBackend) ManagerLostLog(context.Context) (Learner, error) { return Learner{}, nil }

func (s *fakeBackend) StateFor(overlay.NodeID) *overlay.ClusterState {
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.clusterState
	return &f
}

func (s *fakeBackend) Since(rev uint64, _ overlay.NodeID) (overlay.Delta, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sinces = append(s.sinces, rev)
	if s.whole {
		return overlay.Delta{}, false
	}
	d := overlay.Delta{V: 1, Revision: s.clusterState.Revision}
	for _, n := range s.clusterState.Nodes {
		if n.Index > rev {
			d.Nodes = append(d.Nodes, n)
		}
	}
	return d, true
}

func (s *fakeBackend) Changed(rev uint64) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.clusterState.Revision > rev {
		done := make(chan struct{})
		close(done)
		return done
	}
	return s.changed
}

func (s *fakeBackend) Heartbeat() Heartbeat {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.beat
}

func (s *fakeBackend) History(entry uint64) History {
	s.mu.Lock()
	defer s.mu.Unlock()
	return History{min(entry, s.clusterState.Revision), s.clusterState.Digest}
}

func (s *fakeBackend) CheckHistory(_ context.Context, _ overlay.NodeID, has History) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.historyChecks[has.Digest]++
	if has.Digest == "rejected" {
		return overlay.Errorf(overlay.Unavailable, "later")
	}
	return nil
}

// put changes a row at a revision.
func (s *fakeBackend) put(rev uint64, n overlay.Node) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n.Index = rev
	nodes := map[overlay.NodeID]overlay.Node{n.ID: n}
	for k, v := range s.clusterState.Nodes {
		if k != n.ID {
			nodes[k] = v
		}
	}
	s.clusterState.Nodes, s.clusterState.Revision = nodes, rev
	close(s.changed)
	s.changed = make(chan struct{})
}

// site is a node with a control port.
type site struct {
	*fakeBackend
	cred *pki.Credentials
	port *control.Port
	stop func()
}

type cluster struct {
	t       *testing.T
	ca      pki.CA
	mu      sync.Mutex
	removed map[overlay.NodeID]bool
	at      map[overlay.NodeID]netip.AddrPort // of managers that others forward to
}

func (c *cluster) address(id overlay.NodeID) (netip.AddrPort, bool) {
	at, ok := c.at[id]
	return at, ok
}

func newCluster(t *testing.T) *cluster {
	ca, err := pki.NewCA("c1", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	return &cluster{t: t, ca: ca, removed: map[overlay.NodeID]bool{}}
}

func (c *cluster) node(role overlay.Role) *pki.Credentials {
	id, err := pki.NewIdentity()
	if err != nil {
		c.t.Fatal(err)
	}
	der, err := c.ca.Sign(pki.Subject{Place: place, Node: id.Node, Role: role}, id.Public(), time.Now())
	if err != nil {
		c.t.Fatal(err)
	}
	if id, err = id.Joined(place, der, c.ca.Cert.Raw); err != nil {
		c.t.Fatal(err)
	}
	cred, err := pki.NewCredentials(id, func(s pki.Subject) bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		return c.removed[s.Node]
	}, time.Now)
	if err != nil {
		c.t.Fatal(err)
	}
	return cred
}

var quiet = slog.New(slog.DiscardHandler)

// serve starts a node backed by s, or a worker if s is nil.
func (c *cluster) serve(role overlay.Role, s *fakeBackend) *site {
	m := &site{fakeBackend: s, cred: c.node(role)}
	var err error
	if m.port, err = control.Listen(netip.MustParseAddrPort("127.0.0.1:0"), m.cred, quiet); err != nil {
		c.t.Fatal(err)
	}
	conf := HandlerConfig{
		Credentials: m.cred, Hello: overlay.Hello{Version: "test", Reads: overlay.Reads()},
		Address: c.address, LocalNode: fakeNode{},
	}
	if s != nil {
		conf.Backend = s
	}
	h := NewHandler(conf)
	ctx, cancel := context.WithCancel(context.Background())
	var all sync.WaitGroup
	api, join := m.port.Listener(pki.ALPNAPI), m.port.Listener(pki.ALPNJoin)
	all.Go(func() { _ = Serve(ctx, api, h, quiet) })
	all.Go(func() { _ = ServeJoin(ctx, join, h, quiet) })
	all.Go(func() { _ = m.port.Run(ctx) })
	m.stop = sync.OnceFunc(func() { cancel(); all.Wait(); h.Close() })
	c.t.Cleanup(m.stop)
	return m
}

func (m *site) at() Manager { return Manager{m.cred.Identity().Node, m.port.Addr()} }

func (m *site) client(cred *pki.Credentials) (*Client, func()) {
	c := NewClient(cred.Identity().Node, cred, []Manager{m.at()})
	return c, c.Close
}

// releasedRoutes returns the calls that released versions make, each with a body.
func releasedRoutes(t *testing.T) (all []calls.About, bodies []string) {
	text, err := os.ReadFile("testdata/released.txt")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		f := strings.Fields(line)
		all = append(all, calls.About{Method: f[0], Path: f[1], Who: calls.Who(f[2]), Where: calls.Where(f[3])})
		bodies = append(bodies, f[4])
	}
	return all, bodies
}

// fakeNode is a node backend that does nothing.
type fakeNode struct{}

func (fakeNode) Release(context.Context, overlay.ReleaseRequest) (r overlay.ReleaseReply, _ error) {
	return r, nil
}
func (fakeNode) AwaitRemoval(context.Context, overlay.NodeID) error { return nil }
func (fakeNode) ConfirmUnlockKey(context.Context, uint64) error     { return nil }
func (fakeNode) ConfirmKeys(context.Context, uint64) error          { return nil }
func (fakeNode) Bypassing(context.Context, overlay.EgressIP) ([]string, error) {
	return nil, nil
}

func (fakeNode) PortsInUse(context.Context, []overlay.Publish) ([]overlay.KeptPort, error) {
	return nil, nil
}
func (fakeNode) Doctor(context.Context) (d overlay.Diagnosis, _ error) { return d, nil }
func (fakeNode) TraceEnd(context.Context, tracing.EndRequest) (r tracing.EndReply, _ error) {
	return r, nil
}
func (fakeNode) Traffic(context.Context) (t traffic.Reading, _ error)          { return t, nil }
func (fakeNode) Events(context.Context, event.Request) (p event.Page, _ error) { return p, nil }

func (fakeNode) ClusterEvents(context.Context, event.Request) (p event.Page, _ error) { return p, nil }

func (fakeNode) Sightings(context.Context, []overlay.NodeID) (map[overlay.NodeID]Sighting, error) {
	return nil, nil
}

// Every released route is served to exactly the callers that may use it, and no other route exists.
func TestRoutesByRole(t *testing.T) {
	c := newCluster(t)
	m := c.serve(overlay.Manager, newStub())
	gone := c.node(overlay.Manager)
	c.removed[gone.Identity().Node] = true
	m.clusterState.Removals = map[overlay.NodeID]overlay.Signed{gone.Identity().Node: {}}
	callers := map[string]*pki.Credentials{"worker": c.node(overlay.Worker), "manager": c.node(overlay.Manager), "removed": gone, "anonymous": nil}
	want := map[calls.Who]map[string]bool{
		calls.Member:   {"worker": true, "manager": true},
		calls.Operator: {"manager": true},
		calls.Leaver:   {"worker": true, "manager": true, "removed": true},
		calls.Joiner:   {"anonymous": true},
	}
	secrets := calls.About{Who: "nobody", Method: "GET", Path: "/v1/secrets"}
	table, bodies := releasedRoutes(t)
	for _, s := range slices.Concat(managerRoutes(nil), nodeRoutes(nil), inspectionRoutes(nil), journalRoutes(nil), []calls.Served{hello.By(nil), vote.By(nil), sightings.By(nil), confirm.By(nil)}) {
		i := slices.IndexFunc(table, func(a calls.About) bool { return a.Pattern() == s.Pattern() })
		if i < 0 || table[i].Who != s.Who || table[i].Where != s.Where {
			t.Errorf("testdata/released.txt lacks %s %s %s", s.Pattern(), s.Who, s.Where)
		}
	}
	table, bodies = append(table, secrets), append(bodies, "{}")
	for name, cred := range callers {
		conf := pki.ForJoin(pki.Digest(c.ca.Cert.Raw), time.Now)
		if cred != nil {
			conf = cred.ForManager("")
		}
		tr := &http.Transport{DialTLSContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return (&tls.Dialer{Config: conf}).DialContext(ctx, "tcp", m.port.Addr().String())
		}}
		for i, r := range table {
			path, body := strings.Replace(r.Path, "{ref}", "a", 1), strings.NewReader(bodies[i])
			req, err := http.NewRequestWithContext(t.Context(), r.Method, "https://m"+path, body)
			if err != nil {
				t.Fatal(err)
			}
			resp, err := tr.RoundTrip(req)
			if err != nil {
				t.Fatalf("%s: %s %s: %v", name, r.Method, r.Path, err)
			}
			if r.Path != pathWatch { // a watch never ends
				_, _ = io.Copy(io.Discard, resp.Body)
			}
			resp.Body.Close()
			if got := resp.StatusCode == http.StatusOK; got != want[r.Who][name] {
				t.Errorf("%s %s as %s: got %s, want allowed = %v", r.Method, r.Path, name, resp.Status, !got)
			}
		}
		tr.CloseIdleConnections()
	}
}

// Only managers may forward requests, and a grant always goes to the caller.
func TestOnlyManagersForwardRequests(t *testing.T) {
	c := newCluster(t)
	m := c.serve(overlay.Manager, newStub())
	victim := c.node(overlay.Worker).Identity().Node
	for role, want := range map[overlay.Role]int{overlay.Worker: http.StatusForbidden, overlay.Manager: http.StatusOK} {
		cred := c.node(role)
		cl, done := m.client(cred)
		req, err := newRequest(t.Context(), m.cred.Identity().Node, "POST", grant.Path, []byte(`{"network":"blue"}`))
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set(headerFor, string(victim)+" worker")
		resp, err := cl.transport.RoundTrip(req)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if resp.StatusCode != want {
			t.Errorf("request forwarded by a %s: got %s, want %d", role, resp.Status, want)
		}
		if _, err := cl.Grant(t.Context(), GrantRequest{Network: "blue", Want: 1}); err != nil || m.grants[len(m.grants)-1] != cred.Identity().Node {
			t.Errorf("grants went to %v (%v), want the last to the caller", m.grants, err)
		}
		done()
	}
}

func TestWorkerServesOnlyHello(t *testing.T) {
	c := newCluster(t)
	w := c.serve(overlay.Worker, nil)
	tr := newTransport(c.node(overlay.Worker).ForManager, nil, new(Dialer), new(Latency).dialTime)
	tr.DialTLSContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&tls.Dialer{Config: c.node(overlay.Worker).ForNode(w.cred.Identity().Node)}).DialContext(ctx, "tcp", w.port.Addr().String())
	}
	defer tr.CloseIdleConnections()
	for path, want := range map[string]int{hello.Path: 200, "/v1/networks": 503} {
		req, err := newRequest(t.Context(), "w", "GET", path, nil)
		if err != nil {
			t.Fatal(err)
		}
		resp, err := tr.RoundTrip(req)
		if err != nil {
			t.Fatal(err)
		}
		b, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		if resp.StatusCode != want || (want == 200 && !bytes.Contains(b, []byte(`"reads"`))) {
			t.Errorf("%s: %s %s", path, resp.Status, b)
		}
	}
}

// Any node can greet any other and read its clock.
func TestGreet(t *testing.T) {
	c := newCluster(t)
	w := c.serve(overlay.Worker, nil)
	g, err := Greet(t.Context(), c.node(overlay.Worker), w.cred.Identity().Node, w.at().Control)
	if err != nil || len(g.Hello.Reads) == 0 || g.Ahead.Abs() > time.Second {
		t.Errorf("Greet = %+v, %v; want a hello and no clock offset", g, err)
	}
	if _, err := Greet(t.Context(), c.node(overlay.Worker), "another", w.at().Control); err == nil {
		t.Error("Greet accepted the wrong node")
	}
}

func TestClientFailsOver(t *testing.T) {
	c := newCluster(t)
	a, b := c.serve(overlay.Manager, newStub()), c.serve(overlay.Manager, newStub())
	cl, done := a.client(c.node(overlay.Worker))
	defer done()
	cl.SetManagers([]Manager{a.at(), b.at()})
	for range 2 {
		if _, err := cl.Grant(t.Context(), GrantRequest{Network: "blue", Want: 1}); err != nil {
			t.Fatal(err)
		}
	}
	if len(a.grants) != 2 || len(b.grants) != 0 {
		t.Errorf("client did not stay with one manager: %d %d", len(a.grants), len(b.grants))
	}
	a.stop()
	for range 2 {
		if _, err := cl.Grant(t.Context(), GrantRequest{Network: "blue", Want: 1}); err != nil {
			t.Fatal(err)
		}
	}
	if len(b.grants) != 2 || cl.Managers()[0] != b.at() {
		t.Errorf("managers after failover = %v", cl.Managers())
	}
	cl.SetManagers([]Manager{a.at(), b.at()})
	if cl.Managers()[0] != b.at() {
		t.Error("SetManagers lost the preferred manager")
	}
	// An error response is not retried on another manager.
	resp, err := cl.Do(t.Context(), "GET", "/v1/nothing", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if err := httpjson.Decode(resp, nil); overlay.KindOf(err) != overlay.NotFound {
		t.Error(err)
	}
}

func TestBodyLimit(t *testing.T) {
	c := newCluster(t)
	m := c.serve(overlay.Manager, newStub())
	cl, done := m.client(c.node(overlay.Worker))
	defer done()
	long, _ := json.Marshal(map[string]string{"network": strings.Repeat("x", httpjson.MaxBody)})
	for _, tc := range []struct {
		name, want string
		body       []byte
	}{{"too long", "exceeds", long}, {"unknown field", "unknown field", []byte(`{"netwrok":"x"}`)}, {"no JSON", "invalid request body", []byte(`<`)}} {
		resp, err := cl.Do(t.Context(), "POST", grant.Path, tc.body)
		if err != nil {
			t.Fatal(err)
		}
		if err := httpjson.Decode(resp, nil); overlay.KindOf(err) != overlay.Invalid || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s: %v", tc.name, err)
		}
		resp.Body.Close()
	}
}
