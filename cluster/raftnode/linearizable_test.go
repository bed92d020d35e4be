package raftnode

import (
	"context"
	"crypto/ed25519"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/e2e/linear"
	"github.com/heddle-net/heddle/overlay"
)

var (
	seeds = flag.Int("seeds", 60, "number of histories to generate")
	seed  = flag.Uint64("seed", 0, "generate only this history; scheduling varies between runs, so add -count=20")
)

// Clients create, remove and read networks and services and lease addresses, while three managers
// are killed, partitioned, lose their logs and suffer disk failures. The history must be
// linearizable.
func TestLinearizableUnderFaults(t *testing.T) {
	first, n := rand.Uint64(), *seeds
	if *seed != 0 {
		first, n = *seed, 1
	}
	for i := range uint64(n) {
		t.Run(fmt.Sprint(first+i), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newSim(t, first+i)
				defer w.stop()
				w.bootstrap()
				var clients, faults sync.WaitGroup
				done := make(chan struct{})
				for range 2 {
					r := rand.New(rand.NewPCG(w.rand.Uint64(), 0))
					faults.Go(func() { w.injectFaults(r, done) })
				}
				for i := range 5 {
					c := w.client(i, w.managers...)
					clients.Go(c.work)
				}
				for i, m := range w.managers { // also read from deposed leaders
					c := w.client(10+i, m)
					faults.Go(func() { c.read(done) })
				}
				clients.Wait()
				close(done)
				faults.Wait()
				w.lan.heal()
				w.checkRecovery()
				all, answered := w.Len()
				t.Logf("%d calls, %d answered, in %v, with these faults:\n%s", all, answered, w.now().Round(time.Second), strings.Join(w.faults, "\n"))
				if answered < all/2 {
					t.Errorf("only %d of %d calls were answered", answered, all)
				}
				if err := w.Verify(); err != nil {
					t.Errorf("%v\nrepeat it with: go test ./cluster/raftnode -run TestLinearizableUnderFaults -seed %d -count 20", err, first+i)
				}
			})
		})
	}
}

// client is a user of the cluster.
type client struct {
	*sim
	number  int
	targets []*manager
	rand    *rand.Rand
	sent    int // commands sent
}

func (w *sim) client(number int, targets ...*manager) *client {
	return &client{sim: w, number: number, targets: targets, rand: rand.New(rand.NewPCG(w.rand.Uint64(), 0))}
}

const (
	callTimeout    = 4500 * time.Millisecond // same as rpc.RequestTimeout
	attemptTimeout = time.Second             // for one manager
)

// timeout returns how long the client waits for a response. Some clients give up early.
func (c *client) timeout() time.Duration {
	if c.number%3 == 0 || len(c.targets) == 1 {
		return time.Duration(c.rand.Int64N(int64(callTimeout / 10)))
	}
	return callTimeout
}

var names = []string{"blue", "red", "green"}

func (c *client) work() {
	for range 40 {
		time.Sleep(time.Duration(c.rand.Int64N(int64(300 * time.Millisecond))))
		c.randomCall()
	}
}

// read keeps reading until done is closed.
func (c *client) read(done <-chan struct{}) {
	for {
		select {
		case <-time.After(time.Duration(c.rand.Int64N(int64(200 * time.Millisecond)))):
			c.inspect(c.rand.IntN(2) == 0, names[c.rand.IntN(len(names))])
		case <-done:
			return
		}
	}
}

// randomCall makes a random call.
func (c *client) randomCall() {
	name, n := names[c.rand.IntN(len(names))], c.rand.IntN(100)
	switch service := n%2 == 0; {
	case n < 45:
		c.inspect(service, name)
	case n < 75:
		c.create(service, name)
	case n < 90:
		if id := c.inspect(service, name); id != "" {
			c.remove(service, name, id)
		}
	default:
		c.lease(c.nodes[c.rand.IntN(len(c.nodes))])
	}
}

func objectName(service bool, name string) string {
	if service {
		return "service " + name
	}
	return "network " + name
}

func (c *client) id() string {
	return fmt.Sprintf("%016x%016x", c.rand.Uint64(), c.rand.Uint64())
}

func (c *client) create(service bool, name string) {
	call := linear.Call{Op: linear.Create, Name: objectName(service, name), ID: c.id()}
	var command state.Command = state.CreateNetwork{
		ID: overlay.NetworkID(call.ID), Spec: overlay.NetworkSpec{Name: name, Driver: overlay.DriverOverlay, IPv4: true},
	}
	if service {
		command = state.CreateService{
			ID: overlay.ServiceID(call.ID), Network: c.base, Now: time.Now().Unix(),
			Spec: overlay.ServiceSpec{Name: name, Mode: overlay.ModeVIP, Selector: map[string]string{"a": "b"}},
		}
	}
	c.write(call, command)
}

func (c *client) remove(service bool, name, id string) {
	call := linear.Call{Op: linear.Remove, Name: objectName(service, name), ID: id}
	if service {
		c.write(call, state.RemoveService{ID: overlay.ServiceID(id)})
	} else {
		c.write(call, state.RemoveNetwork{ID: overlay.NetworkID(id)})
	}
}

func (c *client) lease(node overlay.NodeID) {
	c.write(linear.Call{Op: linear.Lease, Name: "leases", ID: string(node)}, state.GrantLease{Network: c.base, Node: node, Want: 2, Now: time.Now().Unix()})
}

// write submits a command, to be applied at most once, and records the result.
func (c *client) write(call linear.Call, command state.Command) {
	c.sent++
	entry, err := state.Encode(state.Level, fmt.Sprint(c.number, " ", c.sent), command)
	if err != nil {
		c.t.Error(err)
		return
	}
	call.Client, call.Begin = c.number, c.now()
	uncertain := false
	response, err := c.try(func(ctx context.Context, m *Node, _ *state.State) (any, error) {
		v, err := m.Propose(ctx, entry)
		uncertain = uncertain || (err != nil && !errors.Is(err, ErrNotLeader))
		return v, err
	})
	call.End = c.now()
	if err != nil {
		if call.Outcome = linear.Unknown; uncertain {
			c.Add(call)
		}
		return
	}
	o := response.(outcome)
	switch kind := overlay.KindOf(o.err); {
	case o.err == nil:
		call.Outcome = linear.Done
		call.ResultID, call.Resources = resourcesOf(call, o.result)
	case kind == overlay.NotFound && call.Op == linear.Create: // created, then removed before the response
		call.Outcome, call.ResultID = linear.Done, call.ID
	case kind == overlay.Exists || kind == overlay.NotFound:
		call.Outcome = linear.Refused
	default:
		c.t.Errorf("%v: %v", call, o.err)
	}
	c.Add(call)
}

// resourcesOf returns the ID in a result and the resources allocated to that object.
func resourcesOf(call linear.Call, result any) (id string, resources []string) {
	if call.Op == linear.Remove {
		return "", nil
	}
	switch r := result.(type) {
	case state.NetworkResult:
		resources = append(resources, fmt.Sprint("VNI ", r.Network.VNI))
		for _, s := range r.Network.Subnets {
			resources = append(resources, s.Prefix.String())
		}
	case state.ServiceResult:
		for _, a := range r.Service.VIPs {
			resources = append(resources, a.String())
		}
	case state.GrantResult:
		var l overlay.Lease
		if err := r.Lease.Decode(overlay.DomainLease, &l); err != nil {
			return "", []string{err.Error()}
		}
		for _, g := range l.Grants {
			for a := g.First; g.Has(a); a = a.Next() {
				resources = append(resources, a.String())
			}
		}
	}
	return call.ID, resources
}

// inspect looks up a name with a linearizable read.
func (c *client) inspect(service bool, name string) string {
	call := linear.Call{Client: c.number, Op: linear.Inspect, Name: objectName(service, name), Outcome: linear.Done, Begin: c.now()}
	_, err := c.try(func(ctx context.Context, m *Node, s *state.State) (any, error) {
		if err := m.VerifyLeader(ctx); err != nil {
			return nil, err
		}
		call.ResultID = ""
		if service {
			for id, row := range s.View().Services() {
				if row.Name == name {
					call.ResultID = string(id)
				}
			}
		} else if n, ok := s.NetworkNamed(name); ok {
			call.ResultID = string(n.ID)
		}
		return nil, nil
	})
	if call.End = c.now(); err == nil {
		c.Add(call)
	}
	return call.ResultID
}

// try tries the managers in turn until the client's timeout.
func (c *client) try(ask func(context.Context, *Node, *state.State) (any, error)) (v any, err error) {
	err = errors.New("no manager runs")
	for end := time.Now().Add(c.timeout()); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		for i := range c.targets {
			m, s := c.targets[(c.number+i)%len(c.targets)].running()
			if m == nil {
				continue
			}
			ctx, cancel := context.WithTimeout(context.Background(), min(attemptTimeout, time.Until(end)))
			v, err = ask(ctx, m, s)
			cancel()
			if err == nil {
				return v, nil
			}
		}
	}
	return nil, err
}

// bootstrap creates a cluster of three managers, with a permanent network and nodes for leases.
func (w *sim) bootstrap() {
	first := w.managers[0]
	first.start(true)
	for _, m := range w.managers[1:] {
		m.start(false)
	}
	c := w.client(98, w.managers...)
	do := func(command state.Command) any {
		c.sent++
		entry, err := state.Encode(state.Level, fmt.Sprint("found ", c.sent), command)
		if err != nil {
			w.t.Fatal(err)
		}
		v, err := c.try(func(ctx context.Context, m *Node, _ *state.State) (any, error) { return m.Propose(ctx, entry) })
		if err == nil {
			err = v.(outcome).err
		}
		if err != nil {
			w.t.Fatal(err)
		}
		return v.(outcome).result
	}
	node := func(i int) state.NewNode {
		at := netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 0, 2, byte(i + 1)}), 5377)
		key := ed25519.NewKeyFromSeed(make([]byte, 32)).Public().(ed25519.PublicKey)
		n := state.NewNode{ID: overlay.NodeID(c.id()), Key: key, Name: fmt.Sprint("n", i), Control: at, Gossip: at}
		w.nodes = append(w.nodes, n.ID)
		return n
	}
	do(state.Init{
		Place: overlay.Place{Cluster: "c1", Epoch: 1}, Level: state.Level, CA: w.ca.Cert.Raw, CAKey: w.ca.Key,
		SigningKeys: [][]byte{make([]byte, 32)}, GossipKeys: [][]byte{make([]byte, 32)}, Node: node(0),
		Params: overlay.Params{DataPathPort: 4789, PoolBits4: 24, PoolBits6: 64, Pools: []netip.Prefix{netip.MustParsePrefix("10.64.0.0/20"), netip.MustParsePrefix("fd12:3456:789a::/48")}},
	})
	token := make([]byte, 32)
	do(state.CreateToken{Token: state.NewToken{ID: "t", Hash: token, Role: overlay.Worker}})
	for i := range 3 {
		do(state.Join{Node: node(i + 1), Token: token, Now: time.Now().Unix()})
	}
	w.base = overlay.NetworkID(c.id())
	do(state.CreateNetwork{ID: w.base, Spec: overlay.NetworkSpec{
		Name: "base", Driver: overlay.DriverOverlay, IPv4: true, Subnets: []overlay.Subnet{{Prefix: netip.MustParsePrefix("10.200.0.0/20")}},
	}})
	w.eventually("three managers with a vote", func() bool {
		for _, m := range w.managers {
			if n, _ := m.running(); n == nil || !n.IsVoter() {
				return false
			}
		}
		return true
	})
}

// checkRecovery waits until the cluster works again, then reads all objects.
func (w *sim) checkRecovery() {
	c := w.client(97, w.managers...)
	begun := w.now()
	for _, name := range names {
		for _, service := range []bool{true, false} {
			c.inspect(service, name)
			c.create(service, name)
			c.inspect(service, name)
		}
	}
	for _, n := range w.nodes {
		c.lease(n)
	}
	if took := w.now() - begun; took > 15*time.Second {
		w.t.Errorf("the cluster took %v to recover from the last fault", took)
	}
}
