package agent

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/immutable"
)

const sitePeers, peerEndpoints = 3, 3

// site is the state of a cluster around this node.
type site struct {
	Peers     [sitePeers]sitePeer
	Ports     int // the number of the service's ingress ports; with 0, there is no service
	AllowFrom bool
}

type sitePeer struct {
	Endpoints         [peerEndpoints]bool // the first is no backend
	Removed, Excluded bool
}

// downtime is what happens while this node's daemon is stopped.
type downtime struct {
	Before, After site
	Dead          [sitePeers]bool

	LosesEndpoints, LosesNodeRecords, LosesKernel bool
}

func peerID(i int) overlay.NodeID { return overlay.NodeID(fmt.Sprintf("c%d%030d", i, 0)) }

func peerClaim(peer, endpoint int) *overlay.Claim {
	c := serviceClaim(byte(100+10*peer+endpoint), "shop")
	if c.Record.Owner = peerID(peer); endpoint == 0 {
		c.Record.Service = ""
	}
	return c
}

func drawDowntime(t *rapid.T) downtime {
	d := rapid.Make[downtime]().Draw(t, "downtime")
	d.Before.Ports, d.After.Ports = 2, rapid.IntRange(0, 2).Draw(t, "ports")
	d.LosesNodeRecords = d.LosesNodeRecords && d.LosesEndpoints
	for i := range sitePeers {
		before, after := &d.Before.Peers[i], &d.After.Peers[i]
		fate := rapid.IntRange(0, 4).Draw(t, "fate")
		before.Removed, before.Excluded, after.Removed, after.Excluded = false, false, fate == 3, fate == 4
		if d.Dead[i] {
			after.Endpoints = before.Endpoints
		}
	}
	return d
}

// setSite replaces the cluster state and the peers' records.
func (env *fakeEnv) setSite(s site) {
	env.mu.Lock()
	defer env.mu.Unlock()
	sign := func(l overlay.Lease) overlay.Signed {
		signed, _ := overlay.Sign(overlay.DomainLease, managerKey, l)
		return signed
	}

	next, def, admitted := *env.cluster, env.def, map[string]string{"admitted": "yes"}
	def.Policy = &overlay.NetworkPolicy{Mode: overlay.PolicyEnforce, Nodes: "admitted=yes"}
	next.Revision += 10
	next.Networks = immutable.Of(map[overlay.NetworkID]overlay.Network{blue: def})
	next.Services = s.services()
	next.Nodes = map[overlay.NodeID]overlay.Node{self: {ID: self, Number: 1, Labels: admitted}}
	next.Leases = map[overlay.NetworkID]map[overlay.NodeID]overlay.Signed{blue: {self: sign(env.lease)}}
	next.Removals = map[overlay.NodeID]overlay.Signed{}
	env.cluster, env.claims, env.nodes = &next, nil, map[overlay.NodeID]overlay.NodeRecord{}

	for i, peer := range s.Peers {
		id := peerID(i)
		if peer.Removed {
			next.Removals[id] = overlay.Signed{}
			continue
		}

		node := overlay.Node{ID: id, Name: fmt.Sprint("peer", i), Number: uint32(2 + i)}
		if !peer.Excluded {
			node.Labels = admitted
		}
		grant := overlay.GrantedRange{First: peerClaim(i, 0).Record.IPs[0], Last: peerClaim(i, 9).Record.IPs[0]}
		next.Nodes[id] = node
		next.Leases[blue][id] = sign(overlay.Lease{V: 1, Network: blue, Node: id, Grants: []overlay.GrantedRange{grant}})
		env.nodes[id] = overlay.NodeRecord{
			DataPath4: netip.AddrFrom4([4]byte{192, 0, 2, byte(10 + i)}), Hello: overlay.Hello{Reads: overlay.Reads()},
		}
		for j, exists := range peer.Endpoints {
			if exists {
				env.claims = append(env.claims, peerClaim(i, j))
			}
		}
	}
}

func (s site) services() (all immutable.Map[overlay.ServiceID, overlay.Service]) {
	if s.Ports == 0 {
		return all
	}

	shop := overlay.Service{ID: "s1", Network: blue, ServiceSpec: overlay.ServiceSpec{Name: "shop"}}
	for i := range s.Ports {
		shop.Publish = append(shop.Publish, overlay.Publish{Port: uint16(80 + i), Target: 80, Proto: "tcp", Mode: overlay.PublishIngress})
		shop.Updated += 2
	}
	if s.AllowFrom {
		shop.Policy.AllowFrom = []netip.Prefix{netip.MustParsePrefix("198.51.100.0/24")}
		shop.Updated++
	}
	return immutable.Of(map[overlay.ServiceID]overlay.Service{shop.ID: shop})
}

// forget removes the records of dead peers that the downtime loses.
func (d downtime) forget(env *fakeEnv) {
	env.mu.Lock()
	defer env.mu.Unlock()
	env.unknown = map[overlay.NodeID]bool{}
	for i, isDead := range d.Dead {
		if !isDead {
			continue
		}
		env.syncErr = errors.New("a peer is unreachable")
		env.unknown[peerID(i)] = d.LosesEndpoints
		if d.LosesNodeRecords {
			delete(env.nodes, peerID(i))
		}
	}
	env.claims = slices.DeleteFunc(env.claims, func(c *overlay.Claim) bool { return env.unknown[c.Record.Owner] })
}

// startSite starts a node with one workload and an in-memory kernel.
func startSite(t *testing.T, s site) (env *fakeEnv, a *Agent, stop func()) {
	env = newFakeEnv()
	env.kernel, env.grantSize, env.addrLimit = datapath.NewState(), 64, 64
	a, stop = start(t, env)
	attach(t, a, "web")
	synctest.Wait()
	env.setSite(s)
	env.announceState()
	return env, a, stop
}

func (env *fakeEnv) announceState() {
	env.clusterCh <- struct{}{}
	synctest.Wait()
}

// restartSite returns a node that was stopped during the downtime, and has just learned of its changes.
func restartSite(t *testing.T, d downtime) (*fakeEnv, *Agent) {
	env, _, stop := startSite(t, d.Before)
	stop()
	if env.kernel = env.kernel.Clone(); d.LosesKernel {
		env.kernel = datapath.NewState()
	}
	d.forget(env)

	a, _ := start(t, env)
	synctest.Wait()
	env.setSite(d.After)
	d.forget(env)
	env.announceState()
	return env, a
}

// kernelLines describes the in-memory kernel, without distinguishing kept entries from known ones.
func (env *fakeEnv) kernelLines() []string {
	env.mu.Lock()
	defer env.mu.Unlock()
	lines := slices.DeleteFunc(strings.Split(env.kernel.String(), "\n"), func(l string) bool { return strings.HasPrefix(l, "table ") })
	add := func(words ...any) { lines = append(lines, fmt.Sprintf("%v", words)) }

	for key, table := range env.kernel.Tables {
		add(key)
		switch table := table.(type) {
		case datapath.Allowlist:
			for _, a := range table.Allowed {
				add(key, a)
			}
		case datapath.Policy:
			for m := range table.AllMembers() {
				add(key, m.MAC)
			}
			for _, m := range table.Kept {
				if blueNet.Subnets[0].Prefix.Contains(m.IP) {
					add(key, m.MAC)
				}
			}
		case datapath.PublishedPorts:
			for _, p := range table.Services.Ports {
				for _, b := range p.To {
					add(key, p.At, p.Port, p.Allow, b.At, b.Kept || !b.Draining)
				}
			}
			for _, s := range table.Services.Sources {
				add(key, s)
			}
		}
	}
	slices.Sort(lines)
	return slices.Compact(lines)
}

// answers describes the result of resolving each peer's workloads and the service.
func answers(t *testing.T, a *Agent) (lines []string) {
	names := []string{"web", "tasks.shop"}
	for i := range sitePeers * peerEndpoints {
		names = append(names, peerClaim(i/peerEndpoints, i%peerEndpoints).Record.Workload)
	}
	for _, name := range names {
		reply, err := a.Resolve(t.Context(), overlay.ResolveRequest{Network: "blue", Name: name})
		lines = append(lines, fmt.Sprint(name, reply.Addrs, err))
	}
	return lines
}

func TestRestartedNodeEqualsRunningOne(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		d := drawDowntime(rt)
		var differences []string
		compare := func(when string, got, want []string) {
			for _, line := range slices.Concat(got, want) {
				if has := slices.Contains(got, line); has != slices.Contains(want, line) {
					differences = append(differences, fmt.Sprintf("%s, present=%t: %s", when, has, line))
				}
			}
		}

		synctest.Test(t, func(t *testing.T) {
			running, twin, _ := startSite(t, d.Before)
			running.setSite(d.After)
			running.announceState()
			complete := running.kernelLines()
			d.forget(running)
			running.announceState()

			// No time passes before this comparison.
			restarted, a := restartSite(t, d)
			want := complete
			if d.LosesKernel {
				want = running.kernelLines()
			}
			compare("at once", restarted.kernelLines(), want)

			time.Sleep(answerWait)
			synctest.Wait()
			compare("answers", answers(t, a), answers(t, twin))
			reported := fmt.Sprint(a.MissingRecords(t.Context()))
			for i, peer := range d.After.Peers {
				isMissing := d.Dead[i] && d.LosesEndpoints && !peer.Removed && !peer.Excluded
				if strings.Contains(reported, fmt.Sprint("peer", i)) != isMissing {
					differences = append(differences, fmt.Sprintf("peer %d: missing=%t, but reported %q", i, isMissing, reported))
				}
			}

			// The dead peers return without their workloads.
			for i := range d.After.Peers {
				d.After.Peers[i].Endpoints = [peerEndpoints]bool{}
			}
			for _, env := range []*fakeEnv{running, restarted} {
				env.setSite(d.After)
				env.set(func() { env.unknown, env.syncErr = nil, nil })
				env.announceState()
			}
			compare("after their return", restarted.kernelLines(), running.kernelLines())
			if left := a.MissingRecords(t.Context()); len(left) > 0 {
				t.Fatalf("reports after their return: %v", left)
			}
		})
		if len(differences) > 0 {
			rt.Fatal(strings.Join(differences, "\n"))
		}
	})
}

// lostPeer returns a downtime after which the backends of the first peer are unknown, and the second's known.
func lostPeer() downtime {
	full := sitePeer{Endpoints: [peerEndpoints]bool{true, true, true}}
	s := site{Ports: 1, Peers: [sitePeers]sitePeer{full, full}}
	return downtime{Before: s, After: s, Dead: [sitePeers]bool{true}, LosesEndpoints: true}
}

// What the cluster state or gossip says about a node applies to its unknown endpoints too.
func TestUnknownEndpointsFollowTheirNode(t *testing.T) {
	const backend, member, vtep = "10.20.0.101:80 true", "b10000000000 02:00:00:00:01:65]", "192.0.2.10 vni"
	editService := func(env *fakeEnv, edit func(*overlay.Service)) {
		s := env.cluster.Services.At("s1")
		edit(&s)
		s.Updated++
		env.cluster.Services = immutable.Of(map[overlay.ServiceID]overlay.Service{s.ID: s})
	}

	for name, tc := range map[string]struct {
		change      func(*fakeEnv)
		wait        time.Duration
		goes, stays string
	}{
		"it stays unreachable": {func(env *fakeEnv) {
			env.suspended = map[overlay.NodeID]time.Time{peerID(0): time.Now()}
		}, backendWait, backend, member},
		"it is drained": {func(env *fakeEnv) {
			node := env.cluster.Nodes[peerID(0)]
			node.Availability = overlay.Drain
			env.cluster.Nodes[node.ID] = node
		}, 0, backend, member},
		"another service takes the port": {func(env *fakeEnv) {
			editService(env, func(s *overlay.Service) { s.ID = "s2" })
		}, 0, backend, member},
		"the selector changes": {func(env *fakeEnv) {
			editService(env, func(s *overlay.Service) { s.Selector = map[string]string{"version": "2"} })
		}, 0, backend, member},
		"it loses a tag": {func(env *fakeEnv) {
			def := env.cluster.Networks.At(blue)
			def.Policy = new(*def.Policy)
			def.Policy.Tags = map[string]overlay.NodeSelector{"db": "trusted=yes"}
			env.cluster.Networks = immutable.Of(map[overlay.NetworkID]overlay.Network{blue: def})
		}, 0, member, vtep},
		"gossip reports its removal": {func(env *fakeEnv) {
			env.removed = peerID(0)
			delete(env.nodes, peerID(0))
		}, 0, vtep, "192.0.2.11 vni"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				env, _ := restartSite(t, lostPeer())
				before := strings.Join(env.kernelLines(), "\n")
				env.set(func() {
					env.cluster = new(*env.cluster)
					env.cluster.Nodes = maps.Clone(env.cluster.Nodes)
					tc.change(env)
				})
				env.announceState()
				time.Sleep(tc.wait)
				synctest.Wait()

				after := strings.Join(env.kernelLines(), "\n")
				if !strings.Contains(before, tc.goes) || strings.Contains(after, tc.goes) || !strings.Contains(after, tc.stays) {
					t.Errorf("%q must go and %q stay, but the kernel went from\n%s\nto\n%s", tc.goes, tc.stays, before, after)
				}
			})
		})
	}
}

func TestAnswersWaitOnlyForUnsavedRecords(t *testing.T) {
	for isLost, want := range map[bool]overlay.Kind{true: overlay.Unavailable, false: overlay.NotFound} {
		synctest.Test(t, func(t *testing.T) {
			d := lostPeer()
			d.LosesEndpoints = isLost
			_, a := restartSite(t, d)
			if _, err := a.Resolve(t.Context(), overlay.ResolveRequest{Network: "blue", Name: "nas"}); overlay.KindOf(err) != want {
				t.Errorf("lost=%t: got %v, want an error of kind %v", isLost, err, want)
			}
		})
	}
}

// A dead participant costs a node's first workload no answer, and is asked once when it returns.
func TestNewParticipantWaitsOnlyForLivePeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.unknown = map[overlay.NodeID]bool{peerID(0): true}
		env.suspended = map[overlay.NodeID]time.Time{peerID(0): time.Now()}
		a, _ := start(t, env)
		synctest.Wait()
		env.setSite(site{})
		env.announceState()
		if _, err := a.Resolve(t.Context(), overlay.ResolveRequest{Network: "blue", Name: "nas"}); overlay.KindOf(err) != overlay.NotFound {
			t.Errorf("got %v, want an unknown name", err)
		}

		env.set(func() { env.suspended, env.fetches = nil, 0 })
		env.announceState()
		time.Sleep(time.Minute)
		env.set(func() {
			if env.fetches != 1 {
				t.Errorf("got %d fetches after the peer's return, want 1", env.fetches)
			}
		})
	})
}

// A plan can start between a change of the cluster state and its notification.
func TestPortsAndPolicyComeFromOneState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := lostPeer().Before
		env, a, _ := startSite(t, s)
		s.Ports = 2
		env.setSite(s)
		env.set(func() { env.cluster.Networks.At(blue).Policy.Mode = overlay.PolicyAudit })
		if _, err := a.requestPlan(t.Context()); err != nil {
			t.Fatal(err)
		}

		env.set(func() {
			host, _ := datapath.TableIn[datapath.PublishedPorts](&env.config, datapath.NS{})
			if policy := datapath.TablesOf[datapath.Policy](&env.config)[0]; len(host.Services.Ports) != 2 || !policy.Audit {
				t.Errorf("got %d ports and audit=%t, want both changes", len(host.Services.Ports), policy.Audit)
			}
		})
	})
}
