package agent

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/ports"
	"github.com/heddle-net/heddle/overlay/immutable"
	"github.com/heddle-net/heddle/overlay/plan"
)

// attachWith attaches a workload to blue with published ports.
func attachWith(t *testing.T, a *Agent, name string, ports ...overlay.Publish) ([]overlay.Publish, error) {
	t.Helper()
	r, err := a.Attach(t.Context(), overlay.AttachRequest{Name: name, Network: "blue", Publish: ports})
	return r.Endpoint.Publish, err
}

func tcpPort(addr string, port, target uint16) overlay.Publish {
	p := overlay.Publish{Port: port, Target: target, Proto: "tcp"}
	if addr != "" {
		p.Addr = netip.MustParseAddr(addr)
	}
	return p
}

// hostPorts returns the planned host ports, and whether each accepts new connections.
func (env *fakeEnv) hostPorts() (all map[uint16]bool) {
	env.mu.Lock()
	defer env.mu.Unlock()
	all = map[uint16]bool{}
	for _, e := range datapath.TablesOf[datapath.PublishedPorts](&env.config) {
		if e.Owner == plan.PublishOwner {
			for _, p := range e.Workloads.Ports {
				all[p.Port] = all[p.Port] || !p.To[0].Draining
			}
		}
	}
	return all
}

func TestPublishedPortConflicts(t *testing.T) {
	env := newFakeEnv()
	env.grantSize = 8
	a, _ := start(t, env)
	if _, err := attachWith(t, a, "web", tcpPort("", 8080, 80), tcpPort("192.0.2.1", 8443, 443)); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		port    overlay.Publish
		wantErr string // expected error; empty if the port is free
	}{
		{tcpPort("", 8080, 80), "host port 8080/tcp is in use by workload web; choose another port or free this one"},
		{tcpPort("192.0.2.2", 8080, 80), "host port 8080/tcp is in use by workload web; choose another port or free this one"},
		{tcpPort("0.0.0.0", 8443, 80), "host port 8443/tcp is in use by workload web; choose another port or free this one"},
		{tcpPort("::", 8443, 80), ""},
		{tcpPort("192.0.2.2", 8443, 80), ""},
		{overlay.Publish{Port: 8080, Target: 80, Proto: "udp"}, ""},
	} {
		_, err := attachWith(t, a, "db", tt.port)
		if got := ""; err != nil {
			if got = err.Error(); got != tt.wantErr {
				t.Errorf("publishing %s: unexpected error %s", tt.port, got)
			}
			continue
		}
		if tt.wantErr != "" {
			t.Errorf("%s was published twice", tt.port)
		}
		if err := detach(t.Context(), a, "db", ""); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := attachWith(t, a, "web", tcpPort("", 8080, 80), tcpPort("192.0.2.1", 8443, 443)); err != nil {
		t.Errorf("the same request again: %v", err)
	}
	if _, err := attachWith(t, a, "web", tcpPort("", 8081, 80)); overlay.KindOf(err) != overlay.Exists {
		t.Errorf("repeated attach with other ports: %v", err)
	}
	if err := detach(t.Context(), a, "web", ""); err != nil {
		t.Fatal(err)
	}
	if _, err := attachWith(t, a, "db", tcpPort("", 8080, 80)); err != nil {
		t.Errorf("after the detach: %v", err)
	}
}

// Docker publishes a container's ports in both its IPv4-only and its IPv6-only network.
func TestPortsInSingleStackNetworks(t *testing.T) {
	env := newFakeEnv()
	env.def.IPv6, env.def.Subnets = false, blueNet.Subnets[:1]
	a, _ := start(t, env)
	if _, err := attachWith(t, a, "web", tcpPort("", 8080, 80)); err != nil {
		t.Fatal(err)
	}
	v6Only := overlay.Network{NetworkSpec: overlay.NetworkSpec{Name: "six", IPv6: true, Subnets: blueNet.Subnets[1:]}}
	requested := overlay.AttachRequest{Name: "web", Publish: []overlay.Publish{tcpPort("", 8080, 80), tcpPort("", 0, 81)}}
	for _, tt := range []struct {
		def   overlay.Network
		bound []datapath.Port
		kind  overlay.Kind
	}{
		{v6Only, nil, ""},
		{v6Only, []datapath.Port{{Proto: "tcp", Port: 8080}}, overlay.InUse},
		{env.def, nil, overlay.InUse},
		{blueNet, nil, overlay.InUse},
	} {
		var err error
		if doErr := a.do(t.Context(), func(st *state) { _, err = st.portRequest(&network{def: tt.def}, requested, nil, tt.bound).Choose() }); doErr != nil {
			t.Fatal(doErr)
		}
		if err != nil && overlay.KindOf(err) != tt.kind || err == nil && tt.kind != "" {
			t.Errorf("network %s with host listeners %v: unexpected result %v", tt.def.Name, tt.bound, err)
		}
	}
}

func TestDynamicPorts(t *testing.T) {
	env := newFakeEnv()
	env.listening = []datapath.Port{{Proto: "tcp", Port: 30000}, {Proto: "udp", Port: 30001}}
	a, stop := start(t, env)
	got, err := attachWith(t, a, "web", tcpPort("", 0, 80), tcpPort("", 30002, 81), tcpPort("", 0, 82))
	if err != nil || len(got) != 3 || got[0].Port != 30001 || got[2].Port != 30003 {
		t.Fatalf("got ports %v, %v; want 30001, 30002 and 30003", got, err)
	}
	if retry, err := attachWith(t, a, "web", tcpPort("", 0, 80), tcpPort("", 30002, 81), tcpPort("", 0, 82)); err != nil || retry[0] != got[0] {
		t.Errorf("repeated attach got %v, %v; want the same ports", retry, err)
	}
	stop()
	a, _ = start(t, env)
	rows, err := a.Endpoints(t.Context())
	if err != nil || len(rows) != 1 || len(rows[0].Publish) != 3 || rows[0].Publish[2] != got[2] {
		t.Errorf("after a restart: %v, %v", rows, err)
	}
	if p := env.hostPorts(); !p[30001] || !p[30002] || !p[30003] || len(p) != 3 {
		t.Errorf("planned host ports are %v", p)
	}
}

// A wildcard address of a family that the network lacks causes only a warning, because it is often
// copied from examples.
func TestPublishOnMissingAddressFamily(t *testing.T) {
	env := newFakeEnv()
	env.def.IPv6, env.def.Subnets = false, blueNet.Subnets[:1]
	a, _ := start(t, env)
	ports := []overlay.Publish{tcpPort("0.0.0.0", 8081, 80), tcpPort("::", 8081, 80)}
	r, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "web", Network: "blue", Publish: ports})
	if err != nil || len(r.Warnings) != 1 || !strings.Contains(r.Warnings[0], "port [::]:8081:80/tcp is unreachable because network blue has no IPv6") {
		t.Errorf("got warnings %v, error %v; want one warning about IPv6", r.Warnings, err)
	}
	if err := a.Publish(t.Context(), r.Endpoint.ID, append(ports, tcpPort("2001:db8::1", 8083, 80))); err != nil {
		t.Errorf("Publish with an unreachable address failed: %v", err)
	}
	if _, err := attachWith(t, a, "db", tcpPort("2001:db8::1", 8082, 80)); err == nil || !strings.Contains(err.Error(), "network blue has no IPv6") {
		t.Errorf("attach with a specific IPv6 address: got %v, want an error", err)
	}
}

// A port range of any width is one entry. It also matches the individual ports that older versions
// stored.
func TestPortRanges(t *testing.T) {
	env := newFakeEnv()
	env.listening = []datapath.Port{{Proto: "udp", Port: 20500}}
	a, _ := start(t, env)
	media := overlay.Publish{Port: 30000, Target: 30000, Count: 10000, Proto: "udp"}
	requested := []overlay.Publish{tcpPort("", 9000, 80), tcpPort("", 9001, 81), tcpPort("", 9002, 82), media}
	for range 2 {
		got, err := attachWith(t, a, "web", requested...)
		if err != nil || len(got) != 2 || got[0].Count != 3 || got[1] != media {
			t.Fatalf("got ports %v, %v; want two ranges", got, err)
		}
	}
	for port, wantErr := range map[overlay.Publish]string{
		{Port: 39000, Target: 1, Count: 2000, Proto: "udp"}: "port 39000/udp is in use by workload web",
		{Port: 29000, Target: 1, Count: 2000, Proto: "udp"}: "port 30000/udp is in use by workload web",
		{Port: 20000, Target: 1, Count: 1000, Proto: "udp"}: "port 20500/udp is in use by process nginx",
		{Target: 1, Count: 300, Proto: "udp"}:               "to publish 1-300/udp",
	} {
		if _, err := attachWith(t, a, "db", port); err == nil || !strings.Contains(err.Error(), wantErr) {
			t.Errorf("%s: %v; want %q", port, err, wantErr)
		}
	}
	if got, err := attachWith(t, a, "db", overlay.Publish{Target: 1, Count: 300, Proto: "tcp"}); err != nil || got[0].Port != 30000 {
		t.Errorf("a free range: %v, %v", got, err)
	}
	if old := []overlay.Publish{tcpPort("", 9000, 80), tcpPort("", 9001, 81), tcpPort("", 30007, 82)}; !ports.Same([]overlay.Publish{
		{Port: 9000, Target: 80, Count: 2, Proto: "tcp"}, tcpPort("", 0, 82),
	}, old) {
		t.Error("ports stored by an older version do not match the equivalent range")
	}
}

// A host process keeps its port even if a service publishes it, and also while it restarts. A
// client that binds the port briefly does not.
func TestHostProcessKeepsListeningPort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		sshd := datapath.Port{Proto: "tcp", Port: 80}
		env.listening = []datapath.Port{sshd}
		a, stop := start(t, env)
		defer stop()
		kept := func() (out []datapath.Port) {
			env.mu.Lock()
			defer env.mu.Unlock()
			for _, e := range datapath.TablesOf[datapath.PublishedPorts](&env.config) {
				out = append(out, e.Services.Reserved...)
			}
			return out
		}
		if _, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "web", Network: "blue", Service: "shop"}); err != nil {
			t.Fatal(err)
		}
		env.setIngress(true)
		synctest.Wait()
		if got := kept(); !slices.Equal(got, []datapath.Port{sshd}) {
			t.Fatalf("reserved host ports after the service is published: %v, want sshd's", got)
		}
		time.Sleep(ports.PollInterval / 2) // between two polls
		env.set(func() { env.listening = nil })
		time.Sleep(ports.HoldTime / 2)
		if got := kept(); len(got) != 1 {
			t.Errorf("reserved host ports while sshd restarts: %v, want sshd's", got)
		}
		time.Sleep(ports.HoldTime)
		if got := kept(); len(got) != 0 {
			t.Errorf("reserved host ports after sshd has stopped: %v, want none", got)
		}
		env.set(func() { env.listening = []datapath.Port{sshd} })
		time.Sleep(ports.PollInterval)
		env.set(func() { env.listening = nil })
		time.Sleep(3 * ports.PollInterval)
		if got := kept(); len(got) != 0 {
			t.Errorf("reserved host ports after a short-lived client: %v, want none", got)
		}
		env.set(func() { env.listening = []datapath.Port{sshd} })
		time.Sleep(3 * ports.PollInterval)
		if got := kept(); len(got) != 1 {
			t.Errorf("reserved host ports after sshd listens again: %v, want sshd's", got)
		}
	})
}

func TestInternalNetworkRejectsPublishedPorts(t *testing.T) {
	env := newFakeEnv()
	env.def.Internal = true
	a, _ := start(t, env)
	_, err := attachWith(t, a, "web", tcpPort("", 8080, 80))
	if overlay.KindOf(err) != overlay.Invalid {
		t.Errorf("got %v, want kind Invalid", err)
	}
}

// A workload with published ports is drained even if it is alone in its network.
func TestPublishedPortsAreDrained(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		busy := true
		env.connected = func(string) (bool, error) { return busy, nil }
		a, stop := start(t, env)
		defer stop()
		if _, err := attachWith(t, a, "web", tcpPort("", 8080, 80)); err != nil {
			t.Fatal(err)
		}
		if p := env.hostPorts(); !p[8080] {
			t.Fatalf("planned host ports are %v", p)
		}
		done := make(chan error, 1)
		go func() { done <- detach(t.Context(), a, "web", "") }()
		time.Sleep(5 * time.Second)
		if p := env.hostPorts(); p[8080] || len(p) != 1 {
			t.Errorf("host ports while draining: %v, want 8080 closed to new connections", p)
		}
		env.set(func() { busy = false })
		if err := <-done; err != nil {
			t.Error(err)
		}
		if p := env.hostPorts(); len(p) != 0 {
			t.Errorf("host ports after the detach: %v, want none", p)
		}
	})
}

// setIngress adds an ingress service to the cluster state, or removes it.
func (env *fakeEnv) setIngress(exists bool) {
	env.mu.Lock()
	defer env.mu.Unlock()
	f := *env.cluster
	f.Revision += 10
	f.Networks = immutable.Of(map[overlay.NetworkID]overlay.Network{blue: env.def})
	f.Services = immutable.Map[overlay.ServiceID, overlay.Service]{}
	if exists {
		f.Services = immutable.Of(map[overlay.ServiceID]overlay.Service{"s1": {ID: "s1", Network: blue, ServiceSpec: overlay.ServiceSpec{
			Name: "shop", Publish: []overlay.Publish{{Port: 80, Target: 80, Proto: "tcp", Mode: overlay.PublishIngress}},
		}}})
	}
	if f.Leases = nil; env.lease.Network == blue {
		s, _ := overlay.Sign(overlay.DomainLease, managerKey, env.lease)
		f.Leases = map[overlay.NetworkID]map[overlay.NodeID]overlay.Signed{blue: {self: s}}
	}
	env.cluster = &f
	env.clusterCh <- struct{}{}
}

// A node enters an ingress service's network once a manager is reachable, and keeps it in the
// kernel while the service exists.
func TestNodeEntersIngressNetwork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.managersDown = true
		_, stop := start(t, env)
		defer stop()
		links := func() int { env.mu.Lock(); defer env.mu.Unlock(); return len(env.config.Links) }
		env.setIngress(true)
		time.Sleep(time.Minute)
		if n := links(); n != 0 {
			t.Fatalf("%d links without a lease", n)
		}
		env.set(func() { env.managersDown = false })
		time.Sleep(maxEnterBackoff + time.Second)
		if links() == 0 || len(env.lease.Grants) != 0 {
			t.Fatalf("%d links with lease %+v", links(), env.lease)
		}
		grants := env.grants
		env.setIngress(true)
		time.Sleep(time.Minute)
		if links() == 0 || env.grants != grants {
			t.Errorf("%d links; managers were asked %d times more", links(), env.grants-grants)
		}
		env.setIngress(false)
		time.Sleep(resetTime + time.Second)
		if n := links(); n != 0 {
			t.Errorf("%d links without the service", n)
		}
		env.set(func() { env.lease = overlay.Lease{} }) // the managers revoked the lease
		env.setIngress(false)
		env.setIngress(true)
		time.Sleep(time.Second)
		if links() == 0 || env.grants != grants+1 {
			t.Errorf("after the service was recreated: %d links and %d new grants, want links and 1 grant", links(), env.grants-grants)
		}
	})
}

// setServices replaces the services in the cluster state. They are all in blue.
func (env *fakeEnv) setServices(specs ...overlay.ServiceSpec) {
	env.mu.Lock()
	defer env.mu.Unlock()
	next := *env.cluster
	next.Revision += 10
	next.Networks = immutable.Of(map[overlay.NetworkID]overlay.Network{blue: env.def})
	services := map[overlay.ServiceID]overlay.Service{}
	for _, spec := range specs {
		id := overlay.ServiceID(spec.Name)
		services[id] = overlay.Service{ID: id, Network: blue, ServiceSpec: spec, Updated: next.Revision}
	}
	next.Services = immutable.Of(services)
	if next.Leases = nil; env.lease.Network == blue {
		lease, _ := overlay.Sign(overlay.DomainLease, managerKey, env.lease)
		next.Leases = map[overlay.NetworkID]map[overlay.NodeID]overlay.Signed{blue: {self: lease}}
	}
	env.cluster = &next
	env.clusterCh <- struct{}{}
}

func publishing(name string, port uint16, mode overlay.PublishMode, nodes ...string) overlay.ServiceSpec {
	return overlay.ServiceSpec{
		Name: name, IngressNodes: nodes, Publish: []overlay.Publish{{Port: port, Target: 80, Proto: "tcp", Mode: mode}},
	}
}

// A service keeps a port from workloads only on the nodes that open it.
func TestServiceHoldsOnlyOpenPorts(t *testing.T) {
	local, ingress := publishing("shop", 30000, overlay.PublishLocal), publishing("shop", 30000, overlay.PublishIngress)
	red := overlay.Network{ID: "red", NetworkSpec: blueNet.NetworkSpec}
	other := overlay.AttachRequest{Name: "other"}
	container := overlay.AttachRequest{Name: "other", Labels: map[string]string{overlay.LabelDockerEndpoint: "1"}}
	for name, tt := range map[string]struct {
		service    overlay.ServiceSpec
		hasBackend bool
		network    overlay.Network
		request    overlay.AttachRequest
		refused    bool
	}{
		"local port without a backend":           {local, false, red, other, false},
		"local port, same network":               {local, false, blueNet, other, false},
		"beside a backend":                       {local, true, blueNet, other, true},
		"another network beside a backend":       {local, true, red, container, true},
		"same service name in another network":   {local, true, red, overlay.AttachRequest{Name: "other", Service: "shop"}, true},
		"a second backend":                       {local, true, blueNet, overlay.AttachRequest{Name: "other", Service: "shop"}, false},
		"a container whose labels are not known": {local, true, blueNet, container, false},
		"the backend in another network":         {local, true, red, overlay.AttachRequest{Name: "web"}, false},
		"ingress port":                           {ingress, false, red, other, true},
		"ingress port on this node":              {publishing("shop", 30000, overlay.PublishIngress, "node-a"), false, red, other, true},
		"ingress port on another node":           {publishing("shop", 30000, overlay.PublishIngress, "node-b"), true, red, other, false},
	} {
		t.Run(name, func(t *testing.T) {
			env := newFakeEnv()
			env.cluster.Nodes[self] = overlay.Node{ID: self, Name: "node-a"}
			a, _ := start(t, env)
			if tt.hasBackend {
				if _, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "web", Network: "blue", Service: "shop"}); err != nil {
					t.Fatal(err)
				}
			}
			env.setServices(tt.service)

			choose := func(port uint16) (chosen []overlay.Publish, err error) {
				tt.request.Publish = []overlay.Publish{tcpPort("", port, 80)}
				doErr := a.do(t.Context(), func(st *state) {
					chosen, err = st.portRequest(&network{def: tt.network}, tt.request, nil, nil).Choose()
				})
				return chosen, firstError(doErr, err)
			}
			if _, err := choose(30000); (err != nil) != tt.refused || tt.refused && !strings.Contains(err.Error(), "service shop in network blue") {
				t.Errorf("got %v, want refused = %t", err, tt.refused)
			}
			if got, err := choose(0); err != nil || got[0].Port != 30001 {
				t.Errorf("got the free port %v, %v; want 30001, because the service may open 30000 later", got, err)
			}
		})
	}
}

// After an upgrade, a node starts with the state that the older version has stored without the list. The
// complete state has the same version of the service.
func TestListArrivesWithoutNewVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		a, stop := start(t, env)
		defer stop()
		if _, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "web", Network: "blue", Service: "shop"}); err != nil {
			t.Fatal(err)
		}
		isOpen := func() bool {
			synctest.Wait()
			env.mu.Lock()
			defer env.mu.Unlock()
			hasPorts := func(p datapath.PublishedPorts) bool { return len(p.Services.Ports) > 0 }
			return slices.ContainsFunc(datapath.TablesOf[datapath.PublishedPorts](&env.config), hasPorts)
		}

		env.setServices(publishing("shop", 80, overlay.PublishIngress))
		time.Sleep(time.Second)
		if !isOpen() {
			t.Fatal("the port is closed without a list")
		}
		env.set(func() {
			complete, shop := *env.cluster, env.cluster.Services.At("shop")
			shop.IngressNodes = []string{"node-b"}
			complete.Services = immutable.Of(map[overlay.ServiceID]overlay.Service{shop.ID: shop})
			env.cluster = &complete
			env.clusterCh <- struct{}{}
		})
		time.Sleep(time.Second)
		if isOpen() {
			t.Error("the port is open on a node that is not listed")
		}
	})
}
