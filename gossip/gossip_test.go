package gossip

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"math/big"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/heddle-net/heddle/gossip/table"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths"
)

const (
	nodeA = overlay.NodeID("aa000000000000000000000000000000")
	nodeB = overlay.NodeID("bb000000000000000000000000000000")
	nodeC = overlay.NodeID("cc000000000000000000000000000000")
	blue  = overlay.NetworkID("11000000000000000000000000000000")
	web   = overlay.EndpointID("e1000000000000000000000000000000")
)

var (
	testPlace  = overlay.Place{Cluster: "c1", Epoch: 1}
	caKey      = keyFor("ca")
	signingKey = keyFor("signing")
)

func keyFor(s string) ed25519.PrivateKey {
	return ed25519.NewKeyFromSeed([]byte((s + strings.Repeat(".", 32))[:32]))
}

func public(k ed25519.PrivateKey) ed25519.PublicKey { return k.Public().(ed25519.PublicKey) }

func trust(t testing.TB) overlay.Trust {
	k, err := overlay.CertifyRingKey(caKey, testPlace, public(signingKey))
	if err != nil {
		t.Fatal(err)
	}
	return overlay.Trust{Place: testPlace, CA: public(caKey), Ring: []overlay.RingKey{k}}
}

func mustSign(t testing.TB, d overlay.Domain, key ed25519.PrivateKey, body any) overlay.Signed {
	t.Helper()
	s, err := overlay.Sign(d, key, body)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func lease(t testing.TB, node overlay.NodeID) overlay.Signed {
	first := map[overlay.NodeID]string{nodeA: "10.0.0.2", nodeB: "10.0.0.18"}[node]
	a := netip.MustParseAddr(first)
	return mustSign(t, overlay.DomainLease, signingKey, overlay.Lease{
		V: 1, Place: testPlace, Network: blue, Node: node, Key: public(keyFor(string(node))), Index: 3,
		Grants: []overlay.GrantedRange{{First: a, Last: a.Next().Next().Next(), Index: 3}},
	})
}

func endpoint(t testing.TB, owner overlay.NodeID, number uint64, ip string, labels map[string]string) overlay.Signed {
	return mustSign(t, overlay.DomainRecord, keyFor(string(owner)), overlay.Record{
		V: 1, Place: testPlace, Network: blue, Owner: owner, Endpoint: web, Workload: "web",
		Incarnation: 1, Number: number, MAC: overlay.MAC{2, 0, 0, 0, 0, 1}, IPs: []netip.Addr{netip.MustParseAddr(ip)}, Labels: labels,
	})
}

// tlsConfigs returns TLS configurations that identify a peer by the name in its certificate.
func tlsConfigs(t testing.TB, id overlay.NodeID) (server func(...string) *tls.Config, client func(overlay.NodeID, ...string) *tls.Config) {
	key := keyFor(string(id))
	c := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: string(id)}, NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, c, c, public(key), key)
	if err != nil {
		t.Fatal(err)
	}
	base := &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}, MinVersion: tls.VersionTLS13,
		ClientAuth: tls.RequireAnyClientCert, InsecureSkipVerify: true,
	}
	with := func(alpns ...string) *tls.Config { c := base.Clone(); c.NextProtos = alpns; return c }
	return with, func(_ overlay.NodeID, alpns ...string) *tls.Config { return with(alpns...) }
}

// nodeList is the node list of a test's cluster state.
type nodeList struct {
	mu        sync.Mutex
	all       map[overlay.NodeID]overlay.Node
	editTrust func(to overlay.NodeID, t *overlay.Trust) // modifies the trust that a node sees
}

func (r *nodeList) trust(of overlay.NodeID, t overlay.Trust) overlay.Trust {
	t.Nodes = r.get()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.editTrust != nil {
		r.editTrust(of, &t)
	}
	return t
}

var nodeLists sync.Map

func nodeListOf(t testing.TB) *nodeList {
	r, known := nodeLists.LoadOrStore(t, &nodeList{})
	if !known {
		t.Cleanup(func() { nodeLists.Delete(t) })
	}
	return r.(*nodeList)
}

func (r *nodeList) get() map[overlay.NodeID]overlay.Node {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.all
}

func (r *nodeList) add(n overlay.Node) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.all = maps.Clone(r.all)
	if r.all == nil {
		r.all = map[overlay.NodeID]overlay.Node{}
	}
	r.all[n.ID] = n
}

// node starts a node on loopback. If autoApply is true, it applies every change immediately.
func node(t testing.TB, id overlay.NodeID, autoApply bool) *Node {
	t.Helper()
	return nodeWith(t, id, autoApply, slog.New(slog.DiscardHandler))
}

func nodeWith(t testing.TB, id overlay.NodeID, autoApply bool, log *slog.Logger) *Node {
	t.Helper()
	server, client := tlsConfigs(t, id)
	tr, nodeList := trust(t), nodeListOf(t)
	config := Config{
		Self: id, Bind: netip.MustParseAddrPort("127.0.0.1:0"), Advertise: netip.MustParseAddrPort("127.0.0.1:0"), Label: "c1",
		Keys: [][]byte{make([]byte, 32)}, Server: server, Client: client, Log: log,
		Trust: func() overlay.Trust { return nodeList.trust(id, tr) },
		Peer: func(cs tls.ConnectionState) (overlay.NodeID, error) {
			return overlay.NodeID(cs.PeerCertificates[0].Subject.CommonName), nil
		},
	}
	config.Paths = paths.New(pathsConfig(config))
	n, err := New(config)
	// The kernel picks a port that is free for TCP, but it may be in use for UDP.
	for i := 0; i < 10 && err != nil && overlay.KindOf(err) == overlay.InUse; i++ {
		n, err = New(config)
	}
	if err != nil {
		t.Fatal(err)
	}
	nodeList.add(overlay.Node{ID: id, Gossip: n.Advertised()})
	self := overlay.SignedNode{
		Identity: mustSign(t, overlay.DomainIdentity, signingKey, overlay.Identity{V: 1, Place: testPlace, Node: id, Key: public(keyFor(string(id))), Number: 1}),
		Record: mustSign(t, overlay.DomainNodeRecord, keyFor(string(id)), overlay.NodeRecord{
			V: 1, Place: testPlace, Node: id, Number: 1, Name: string(id[:2]),
			Gossip: n.Advertised(), DataPath4: netip.MustParseAddr("127.0.0.1"), MTU: 1500,
		}),
	}
	if err := n.SetSelf(self); err != nil {
		t.Fatal(err)
	}
	n.SetParticipants(map[overlay.NetworkID][]overlay.NodeID{blue: {nodeA, nodeB}}, nil)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); _ = n.Run(ctx) }()
	if autoApply {
		go func() {
			for {
				select {
				case <-ctx.Done():
					return
				case <-n.Changed():
					n.Applied(n.Revision())
				}
			}
		}()
	}
	t.Cleanup(func() { cancel(); <-done })
	return n
}

// twoNodes starts two nodes that have joined each other.
func twoNodes(t testing.TB, autoApply bool) (a, b *Node) {
	t.Helper()
	a, b = node(t, nodeA, true), node(t, nodeB, autoApply)
	if err := b.Join(t.Context(), []netip.AddrPort{a.Advertised()}); err != nil {
		t.Fatal(err)
	}
	waitUntil(t, "the nodes know each other", func() bool { return len(a.Nodes()) == 2 && len(b.Nodes()) == 2 })
	return a, b
}

func waitUntil(t testing.TB, what string, ok func() bool) {
	t.Helper()
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for end := time.After(10 * time.Second); !ok(); {
		select {
		case <-end:
			t.Fatalf("timed out waiting until %s", what)
		case <-tick.C:
		}
	}
}

// After a burst of updates to a node's record, its peers have the last one.
func TestRapidNodeRecordUpdates(t *testing.T) {
	a, b := twoNodes(t, true)
	r := a.Nodes()[nodeA]
	for r.Number = 2; r.Number <= 20; r.Number++ {
		s := overlay.SignedNode{Identity: a.SignedNodes()[nodeA].Identity, Record: mustSign(t, overlay.DomainNodeRecord, keyFor(string(nodeA)), r)}
		if err := a.SetSelf(s); err != nil {
			t.Fatal(err)
		}
	}
	waitUntil(t, "b has the newest", func() bool { return b.Nodes()[nodeA].Number == 20 })
}

// Publish does not wait for a node that memberlist has never seen and that is unreachable.
func TestJoinNodeMarksUnreachableNodeDead(t *testing.T) {
	a := node(t, nodeA, true)
	b := node(t, nodeB, true)
	at := b.Advertised()
	a.AddNodes([]overlay.SignedNode{b.SignedNodes()[nodeB]})
	if s := a.Peers()[0].State; s != "unknown" {
		t.Errorf("state before JoinNode is %s, want unknown", s)
	}
	if err := b.Close(); err != nil {
		t.Fatal(err)
	}
	if err := a.JoinNode(t.Context(), nodeB, []netip.AddrPort{at}); err == nil {
		t.Error("JoinNode succeeded for a closed node")
	}
	waitUntil(t, "the node has failed a probe and is dead", func() bool { return a.Peers()[0].State == "dead" })
	unacked, err := a.Publish(t.Context(), blue, []overlay.Signed{endpoint(t, nodeA, 1, "10.0.0.2", nil)}, lease(t, nodeA))
	if err != nil || len(unacked) > 0 {
		t.Errorf("Publish: unacknowledged by %v, error %v; want neither", unacked, err)
	}
	if err := a.Refresh(t.Context(), []overlay.NodeID{nodeA, nodeB}); err == nil || !strings.Contains(err.Error(), "node bb") {
		t.Errorf("Refresh must fail for the dead node, got %v", err)
	}
}

func TestPushIsAcknowledgedOnceApplied(t *testing.T) {
	a, b := twoNodes(t, true)
	var took []time.Duration
	for i := range 50 {
		begin := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		unacked, err := a.Publish(ctx, blue, []overlay.Signed{endpoint(t, nodeA, uint64(i+1), "10.0.0.2", nil)}, lease(t, nodeA))
		cancel()
		if err != nil || len(unacked) > 0 {
			t.Fatalf("Publish: unacknowledged by %v, error %v; want neither", unacked, err)
		}
		took = append(took, time.Since(begin))
		if c := b.Claims(blue); len(c) != 1 || c[0].Record.Number != uint64(i+1) {
			t.Fatalf("acknowledged, but b has %v", c)
		}
	}
	slices.Sort(took)
	t.Logf("publish until acknowledged: p50 %s, max %s", took[25], took[49])
}

// A record that does not fit in a packet is sent over a stream.
func TestLargePush(t *testing.T) {
	a, b := twoNodes(t, true)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	unacked, err := a.Publish(ctx, blue, []overlay.Signed{endpoint(t, nodeA, 1, "10.0.0.2", map[string]string{"k": strings.Repeat("v", 4000)})}, lease(t, nodeA))
	if err != nil || len(unacked) > 0 || len(b.Claims(blue)) != 1 {
		t.Errorf("Publish: unacknowledged by %v, error %v; b has %v, want one claim", unacked, err, b.Claims(blue))
	}
}

// In a large batch, only the records that are not already held are verified.
func TestKnownRecordsAreNotVerifiedAgain(t *testing.T) {
	_, b := twoNodes(t, true)
	all := table.Batch{Owner: nodeA}
	for i := range 2 * bulkSize {
		r := overlay.Record{
			V: 1, Place: testPlace, Network: blue, Owner: nodeA, Endpoint: overlay.EndpointID(fmt.Sprintf("%032x", i+1)), Workload: "w", Incarnation: 1, Number: uint64(i + 1), Deleted: true,
		}
		all.Claims = append(all.Claims, overlay.Claim{Signed: mustSign(t, overlay.DomainRecord, keyFor(string(nodeA)), r), Lease: lease(t, nodeA)})
	}
	half, whole := all, all
	half.Claims = all.Claims[:bulkSize]
	whole.UpTo = overlay.Version{Incarnation: 1, Number: 2 * bulkSize}
	for _, step := range []struct {
		batch table.Batch
		want  uint64
	}{{half, bulkSize}, {half, bulkSize}, {whole, 2 * bulkSize}, {whole, 2 * bulkSize}} {
		b.records.mergeBatch(nodeA, blue, encodeBatch(step.batch, trust(t)))
		if n := b.Counters()["records accepted"]; n != step.want {
			t.Errorf("%d records were checked and accepted, want %d", n, step.want)
		}
	}
	b.records.mu.Lock()
	defer b.records.mu.Unlock()
	if m := b.records.table.Mark(blue, nodeA); m != whole.UpTo {
		t.Errorf("b's mark is %v, want %v", m, whole.UpTo)
	}
}

// A node does not acknowledge a record until its kernel has it, and is reported as unacknowledged.
func TestPublishReportsUnacknowledgedPeers(t *testing.T) {
	a, b := twoNodes(t, false)
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	unacked, err := a.Publish(ctx, blue, []overlay.Signed{endpoint(t, nodeA, 1, "10.0.0.2", nil)}, lease(t, nodeA))
	if err != nil || !slices.Equal(unacked, []overlay.NodeID{nodeB}) {
		t.Errorf("Publish: unacknowledged by %v, error %v; want only b", unacked, err)
	}
	waitUntil(t, "b has the record anyway", func() bool { return len(b.Claims(blue)) == 1 })
}

// A participant with an unknown address is reported as unacknowledged, and gets the record once it
// joins.
func TestParticipantWithUnknownAddress(t *testing.T) {
	a := node(t, nodeA, true)
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	unacked, err := a.Publish(ctx, blue, []overlay.Signed{endpoint(t, nodeA, 1, "10.0.0.2", nil)}, lease(t, nodeA))
	if err != nil || !slices.Equal(unacked, []overlay.NodeID{nodeB}) {
		t.Errorf("Publish: unacknowledged by %v, error %v; want only b", unacked, err)
	}
	b := node(t, nodeB, true)
	if err := b.Join(t.Context(), []netip.AddrPort{a.Advertised()}); err != nil {
		t.Fatal(err)
	}
	waitUntil(t, "b has the record", func() bool { return len(b.Claims(blue)) == 1 })
}

// Introduce reaches nodes that memberlist has not connected yet.
func TestIntroduce(t *testing.T) {
	a, b := twoNodes(t, true)
	c := node(t, nodeC, true)
	c.AddNodes([]overlay.SignedNode{a.SignedNodes()[nodeA]})
	if err := c.Introduce(t.Context(), nodeA); err != nil {
		t.Fatal(err)
	}
	waitUntil(t, "b knows c", func() bool { _, ok := b.Nodes()[nodeC]; return ok })
	if len(c.Nodes()) != 3 {
		t.Errorf("c knows %d nodes, want 3", len(c.Nodes()))
	}
}

// Claiming an address that another node released counts as a change even before that node's
// tombstone arrives, because its kernel entries must be removed.
func TestAddressChangesOwner(t *testing.T) {
	a, b := twoNodes(t, true)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	if _, err := a.Publish(ctx, blue, []overlay.Signed{endpoint(t, nodeA, 1, "10.0.0.2", nil)}, lease(t, nodeA)); err != nil {
		t.Fatal(err)
	}
	before := b.Revision()
	ip := netip.MustParseAddr("10.0.0.2")
	later := mustSign(t, overlay.DomainLease, signingKey, overlay.Lease{
		V: 1, Place: testPlace, Network: blue, Node: nodeB, Key: public(keyFor(string(nodeB))), Index: 9, Grants: []overlay.GrantedRange{{First: ip, Last: ip, Index: 9}},
	})
	if _, err := b.Publish(ctx, blue, []overlay.Signed{endpoint(t, nodeB, 1, "10.0.0.2", nil)}, later); err != nil {
		t.Fatal(err)
	}
	if c := b.Claims(blue); len(c) != 1 || c[0].Record.Owner != nodeB {
		t.Errorf("b has claims %v, want exactly one", c)
	}
	if b.Revision() == before {
		t.Error("the revision did not change when a's claim was superseded")
	}
}

// Records published before a node became a participant reach it through an exchange.
func TestSync(t *testing.T) {
	a := node(t, nodeA, true)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := a.Publish(ended, blue, []overlay.Signed{endpoint(t, nodeA, 1, "10.0.0.2", nil)}, lease(t, nodeA)); err != nil {
		t.Fatal(err)
	}
	b := node(t, nodeB, true)
	if err := b.Join(t.Context(), []netip.AddrPort{a.Advertised()}); err != nil {
		t.Fatal(err)
	}
	if err := b.Sync(t.Context(), blue, lease(t, nodeB)); err != nil {
		t.Fatal(err)
	}
	if len(b.Claims(blue)) != 1 {
		t.Errorf("after Sync b has %v", b.Claims(blue))
	}
}

// A manager fetches the nodes' endpoints. An unreachable node is an error.
func TestRefresh(t *testing.T) {
	a, b := twoNodes(t, true)
	b.SetParticipants(map[overlay.NetworkID][]overlay.NodeID{blue: {nodeA}}, []overlay.NodeID{nodeB})
	a.SetParticipants(map[overlay.NetworkID][]overlay.NodeID{blue: {nodeA}}, nil) // a does not know that b is a manager
	if _, err := a.Publish(t.Context(), blue, []overlay.Signed{endpoint(t, nodeA, 1, "10.0.0.2", nil)}, lease(t, nodeA)); err != nil {
		t.Fatal(err)
	}
	if err := b.Refresh(t.Context(), []overlay.NodeID{nodeA, nodeB}); err != nil {
		t.Fatal(err)
	}
	if c := b.Claims(blue); len(c) != 1 {
		t.Errorf("b has claims %v, want exactly one", c)
	}
	if err := a.Close(); err != nil {
		t.Fatal(err)
	}
	if err := b.Refresh(t.Context(), []overlay.NodeID{nodeA}); err == nil {
		t.Error("Refresh from a closed node succeeded")
	}
}

// Invalid records are counted and change nothing.
func TestInvalidRecordsAreRejected(t *testing.T) {
	good := endpoint(t, nodeA, 1, "10.0.0.2", nil)
	forged := good
	forged.Sig = slices.Clone(good.Sig)
	forged.Sig[0] ^= 1
	untrusted := mustSign(t, overlay.DomainLease, keyFor("stranger"), overlay.Lease{V: 1, Place: testPlace, Network: blue, Node: nodeA, Key: public(keyFor(string(nodeA)))})
	cases := []struct {
		name          string
		record, lease overlay.Signed
	}{
		{"wrong signature", forged, lease(t, nodeA)},
		{"address outside the lease", endpoint(t, nodeA, 1, "10.0.0.99", nil), lease(t, nodeA)},
		{"another node's lease", endpoint(t, nodeB, 1, "10.0.0.2", nil), lease(t, nodeA)},
		{"lease with an unknown signer", good, untrusted},
	}
	n := node(t, nodeB, true)
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			before := n.Counters()["records refused: "+string(overlay.Denied)]
			n.records.merge(nodeA, []part{{Network: blue, Batches: []batch{{
				Owner: nodeA, UpTo: overlay.Version{Incarnation: 1, Number: 9},
				Leases: []overlay.Signed{tc.lease}, Records: []record{{Signed: tc.record}},
			}}}})
			if c := n.Claims(blue); len(c) > 0 {
				t.Errorf("the record was accepted: %v", c)
			}
			if after := n.Counters()["records refused: "+string(overlay.Denied)]; after != before+1 {
				t.Errorf("refused records counted: %d, want %d", after, before+1)
			}
			if m := n.records.table.Mark(blue, nodeA); m.Number != 0 {
				t.Errorf("the mark advanced to %v past a rejected record", m)
			}
		})
	}
}

// A give frame stays within its limit, however many records the peer lacks.
//
//heddle:tier bulk
func TestGiveFrameIsBounded(t *testing.T) {
	n := node(t, nodeB, true)
	n.SetParticipants(map[overlay.NetworkID][]overlay.NodeID{blue: {nodeA, nodeB, nodeC}}, nil)
	var claims []overlay.Claim
	signedLease, key := lease(t, nodeA), overlay.KeyIDOf(public(keyFor(string(nodeA))))
	for i := range 60_000 {
		c := overlay.Claim{Lease: signedLease, Record: overlay.Record{
			V: 1, Place: testPlace, Network: blue, Owner: nodeA, Endpoint: overlay.EndpointID(fmt.Sprintf("%032x", i+1)), Workload: "web", Incarnation: 1, Number: uint64(i + 1), Deleted: true,
		}}
		b, err := json.Marshal(c.Record)
		if err != nil {
			t.Fatal(err)
		}
		c.Signed = overlay.Signed{Key: key, Body: b, Sig: make([]byte, 64)}
		claims = append(claims, c)
	}
	n.records.mu.Lock()
	_, _ = n.records.table.MergeBatch(blue, nodeA, table.Batch{Owner: nodeA, Claims: claims})
	n.records.mu.Unlock()
	ask := frame{From: nodeC, Networks: []part{{Network: blue}}}
	give := n.missingFrame(ask)
	b, err := json.Marshal(give)
	if err != nil {
		t.Fatal(err)
	}
	up := give.Networks[0].Batches[0]
	if len(b) > maxRecordBytes || len(b) < maxRecordBytes/2 || !give.More || up.UpTo.Number != uint64(len(up.Records)) {
		t.Errorf("limit %d: got %d bytes, up to %v in %d records; more: %v", maxRecordBytes, len(b), up.UpTo, len(up.Records), give.More)
	}
}

// A manager keeps records that arrive before their network is in its cluster state, and drops them
// when the network is removed.
func TestManagerKeepsEarlyRecords(t *testing.T) {
	a, b := twoNodes(t, true)
	managers := []overlay.NodeID{nodeB}
	b.SetParticipants(nil, managers)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	if unacked, err := a.Publish(ctx, blue, []overlay.Signed{endpoint(t, nodeA, 1, "10.0.0.2", nil)}, lease(t, nodeA)); err != nil || len(unacked) > 0 {
		t.Fatalf("Publish: unacknowledged by %v, error %v; want neither", unacked, err)
	}
	for _, step := range []struct {
		networks map[overlay.NetworkID][]overlay.NodeID
		want     int
	}{
		{nil, 1}, // an unrelated update
		{map[overlay.NetworkID][]overlay.NodeID{blue: nil}, 1},
		{map[overlay.NetworkID][]overlay.NodeID{blue: {nodeA}}, 1},
		{nil, 0},
	} {
		b.SetParticipants(step.networks, managers)
		if c := b.Claims(blue); len(c) != step.want {
			t.Errorf("with networks %v: got claims %v, want %d", step.networks, c, step.want)
		}
	}
}

func TestRemovalDropsNodeAndRecords(t *testing.T) {
	a, b := twoNodes(t, true)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	if _, err := a.Publish(ctx, blue, []overlay.Signed{endpoint(t, nodeA, 1, "10.0.0.2", nil)}, lease(t, nodeA)); err != nil {
		t.Fatal(err)
	}
	if err := b.AddRemoval(mustSign(t, overlay.DomainRemoval, keyFor("stranger"), overlay.Removal{V: 1, Place: testPlace, Node: nodeA})); err == nil {
		t.Errorf("a removal that the managers did not sign was accepted")
	}
	if err := b.AddRemoval(mustSign(t, overlay.DomainRemoval, signingKey, overlay.Removal{V: 1, Place: testPlace, Node: nodeA, Index: 9})); err != nil {
		t.Fatal(err)
	}
	if len(b.Claims(blue)) > 0 || len(b.Nodes()) != 1 {
		t.Errorf("b still has %v, %v", b.Claims(blue), b.Nodes())
	}
}

// memberlist cannot redirect a node to an address other than the one in its record.
func TestMemberAddressMustMatchRecord(t *testing.T) {
	a, b := twoNodes(t, true)
	at := b.Advertised()
	meta := delegate{b}.NodeMeta(0)
	newer := slices.Clone(meta)
	newer[len(newer)-1]++
	for _, tc := range []struct {
		name     string
		addr     netip.AddrPort
		meta     []byte
		accepted bool
	}{
		{"its own", at, meta, true},
		{"its own, as an IPv6 address", netip.AddrPortFrom(netip.AddrFrom16(at.Addr().As16()), at.Port()), meta, true},
		{"another address", netip.AddrPortFrom(netip.MustParseAddr("127.0.0.2"), at.Port()), meta, false},
		{"another port", netip.AddrPortFrom(at.Addr(), at.Port()+1), meta, false},
		{"another address without a number", netip.AddrPortFrom(netip.MustParseAddr("127.0.0.2"), at.Port()), nil, false},
		{"another address with a newer record number", netip.AddrPortFrom(netip.MustParseAddr("127.0.0.2"), at.Port()), newer, false},
	} {
		before := a.Counters()["members refused: another address than their record"]
		err := delegate{a}.NotifyAlive(&memberlist.Node{Name: string(nodeB), Addr: tc.addr.Addr().AsSlice(), Port: tc.addr.Port(), Meta: tc.meta})
		after := a.Counters()["members refused: another address than their record"]
		if (err == nil) != tc.accepted || (after > before) == tc.accepted {
			t.Errorf("%s: %v, counted %d", tc.name, err, after-before)
		}
	}
}

func FuzzDecode(f *testing.F) {
	f.Add([]byte(`{"v":1,"kind":"ask","from":"` + string(nodeA) + `","networks":[{"network":"x","digest":{"y":{"i":1,"n":2}}}]}`))
	f.Add([]byte(`{"v":2,"kind":"push"}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		fr, err := decode(b)
		if err == nil && (fr.V != frameVersion || !overlay.ValidID(string(fr.From))) {
			t.Errorf("decoded %+v", fr)
		}
	})
}

func TestNewRequiresKey(t *testing.T) {
	if _, err := New(Config{Self: nodeA, Log: slog.New(slog.DiscardHandler)}); err == nil {
		t.Error("gossip started without a key")
	}
}
