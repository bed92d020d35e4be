package state

import (
	"crypto/ed25519"
	"encoding/json"
	"fmt"
	"io"
	"maps"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// Snapshot is an immutable copy of the state. It contains the cluster's secrets.
type Snapshot struct{ f snapshotFile }

// snapshotFile is the "snapshot" format. It has the cluster's feature level, so any build that can
// read the cluster's commands can read its snapshots. Derived data is not stored.
type snapshotFile struct {
	V        int    `json:"v"`
	Level    int    `json:"level"`
	Applied  uint64 `json:"applied"`
	Revision uint64 `json:"revision"`
	Digest   string `json:"digest,omitempty"` // history digest at Revision; level 7
	cluster
	Nodes    map[overlay.NodeID]overlay.Node        `json:"nodes"`
	Members  map[overlay.NodeID]member              `json:"members"`
	Removals map[overlay.NodeID]overlay.Signed      `json:"removals"`
	Networks map[overlay.NetworkID]snapshotNetwork  `json:"networks"`
	Tokens   map[string]Token                       `json:"tokens"`
	Services map[overlay.ServiceID]*overlay.Service `json:"services,omitempty"`
	Done     []outcome                              `json:"done"` // oldest first
}

type snapshotNetwork struct {
	Network overlay.Network                           `json:"network"`
	Leases  map[overlay.NodeID]overlay.Signed         `json:"leases"`
	Fenced  map[overlay.NodeID][]overlay.GrantedRange `json:"fenced,omitempty"`
	Cooling []cooldown                                `json:"resting,omitempty"`
}

// Snapshot captures the state. The snapshot can be written while further commands are applied.
func (s *State) Snapshot() *Snapshot {
	s.mu.Lock()
	defer s.mu.Unlock()
	return &Snapshot{s.t.file()}
}

// file returns the state in snapshot form.
func (t *tables) file() snapshotFile {
	f := snapshotFile{
		V: 1, Level: t.level, Applied: t.applied, Revision: t.revision, Digest: t.digest,
		cluster: t.cluster,
		Nodes:   t.nodes.share(), Members: t.members.share(), Removals: t.removals.share(),
		Tokens: t.tokens.share(), Services: t.services.share(),
		Networks: make(map[overlay.NetworkID]snapshotNetwork, len(t.networks.m)),
		Done:     t.done.ordered(),
	}
	for id, n := range t.networks.m {
		f.Networks[id] = snapshotNetwork{n.def, n.leases, n.fenced, n.cooling}
	}
	return f
}

// Write encodes the snapshot in the "snapshot" format. Equal states produce identical bytes.
func (s *Snapshot) Write(w io.Writer) error {
	if err := json.NewEncoder(w).Encode(s.f); err != nil {
		return fmt.Errorf("failed to write snapshot: %w", err)
	}
	return nil
}

// Restore atomically replaces the state with a snapshot that Write produced. Every error except one
// from r is [Fatal].
func (s *State) Restore(r io.Reader) error {
	b, err := io.ReadAll(r)
	if err != nil {
		return fmt.Errorf("failed to read snapshot: %w", err)
	}
	var f snapshotFile
	strictErr := decodeStrict(b, &f)
	head := struct{ V, Level int }{f.V, f.Level}
	if strictErr != nil { // possibly a newer version
		if err := json.Unmarshal(b, &head); err != nil {
			return fatalf("failed to decode snapshot: %w", err)
		}
	}
	if err := checkReadable("snapshot", head.V, head.Level); err != nil {
		return err
	}
	if strictErr != nil {
		return fatalf("failed to decode snapshot: %w", strictErr)
	}
	t, err := f.tables()
	if err != nil {
		return fatalf("inconsistent snapshot: %w", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.t, s.journal = t, journal{floor: t.revision, base: t.digest}
	s.announce()
	return nil
}

// tables validates the rows and builds the lookup tables. Its errors can become the result of a
// Learn command.
func (f *snapshotFile) tables() (*tables, error) {
	t := newTables()
	if err := f.check(); err != nil {
		return nil, err
	}
	t.applied, t.revision, t.digest, t.level = f.Applied, f.Revision, f.Digest, f.Level
	t.setCluster(f.cluster)
	for id, row := range f.Nodes {
		if _, duplicate := t.nodesByName[row.Name]; duplicate || row.ID != id {
			return nil, fmt.Errorf("node %s has a duplicate name or a mismatched ID", row.Name)
		}
		t.nodes.m[id], t.nodesByName[row.Name] = row, id
	}
	maps.Copy(t.members.m, f.Members)
	for id, s := range f.Removals {
		var r overlay.Removal
		if err := s.Decode(overlay.DomainRemoval, &r); err != nil {
			return nil, fmt.Errorf("invalid removal of node %s: %w", id.Short(), err)
		}
		t.removals.m[id], t.removed = s, max(t.removed, r.Index)
	}
	for id, tok := range f.Tokens {
		if _, duplicate := t.tokensByHash[string(tok.Hash)]; duplicate || tok.ID != id {
			return nil, fmt.Errorf("token %s has a duplicate secret or a mismatched ID", id)
		}
		t.tokens.m[id], t.tokensByHash[string(tok.Hash)] = tok, id
	}
	for id, n := range f.Networks {
		if err := t.restoreNetwork(id, n); err != nil {
			return nil, fmt.Errorf("network %s: %w", n.Network.Name, err)
		}
	}
	for id, s := range f.Services {
		if s == nil {
			return nil, fmt.Errorf("service %s is empty", id)
		}
		if err := t.restoreService(id, *s); err != nil {
			return nil, fmt.Errorf("service %s: %w", s.Name, err)
		}
	}
	for _, o := range f.Done {
		t.done.add(o)
	}
	return t, nil
}

func (f *snapshotFile) check() error {
	switch pub := publicOf(f.CAKey); {
	case f.Revision > f.Applied:
		return fmt.Errorf("revision %d is later than the last applied entry %d", f.Revision, f.Applied)
	case len(f.Done) > maxOutcomes:
		return fmt.Errorf("too many recorded requests (%d)", len(f.Done))
	case f.Cluster == "" &&
		len(f.Signing)+len(f.Nodes)+len(f.Removals)+len(f.Networks)+len(f.Tokens)+
			len(f.Services) > 0:
		return fmt.Errorf("it has objects but no cluster ID")
	case f.Cluster != "" &&
		(pub == nil || len(f.Signing) == 0 || !allOfLen(f.Signing, ed25519.SeedSize) ||
			len(f.GossipKeys) == 0 || !allOfLen(f.GossipKeys, gossipKeySize)):
		return fmt.Errorf("a key is malformed")
	}
	return nil
}

func (t *tables) restoreNetwork(id overlay.NetworkID, f snapshotNetwork) error {
	n := &network{
		def: f.Network, leases: cloneNonNil(f.Leases), fenced: cloneNonNil(f.Fenced),
		cooling: f.Cooling,
	}
	if err := n.def.Validate(); err != nil {
		return err
	}
	if _, duplicate := t.networksByName[n.def.Name]; duplicate || t.vnis[n.def.VNI] || n.def.ID != id {
		return fmt.Errorf("duplicate name or VNI, or mismatched ID")
	}
	for _, grants := range n.fenced {
		if err := checkGrants(n.def, grants); err != nil {
			return err
		}
	}
	for _, r := range n.cooling {
		if err := checkGrants(n.def, []overlay.GrantedRange{
			{First: r.First, Last: r.Last},
		}); err != nil {
			return err
		}
	}
	t.networks.m[id] = n
	t.index(id)
	p := t.pools[id]
	for node, s := range n.leases {
		var l overlay.Lease
		if err := s.Decode(overlay.DomainLease, &l); err != nil {
			return err
		}
		if _, member := t.nodes.m[node]; !member || l.Node != node || l.Network != id {
			return fmt.Errorf("the lease of node %s names another node or network, or the node is not a member", node.Short())
		}
		if err := checkGrants(n.def, l.Grants); err != nil {
			return err
		}
		for _, g := range l.Grants {
			if p.used.Free(ipam.Range{
				First: g.First, Last: g.Last,
			}) != (ipam.Range{First: g.First, Last: g.Last}).Len() {
				return fmt.Errorf("%s-%s is leased twice, or reserved", g.First, g.Last)
			}
			p.hold([]overlay.GrantedRange{g})
		}
		p.held[node] = l.Grants
		t.addParticipant(node, id)
	}
	return nil
}

func checkGrants(n overlay.Network, grants []overlay.GrantedRange) error {
	for _, g := range grants {
		s, ok := n.SubnetOf(g.First)
		if !ok || !s.Prefix.Contains(g.Last) || g.Last.Less(g.First) {
			return fmt.Errorf("%s-%s is not an address range in the network", g.First, g.Last)
		}
	}
	return nil
}

// cloneNonNil returns a non-nil copy of m.
func cloneNonNil[K comparable, V any](m map[K]V) map[K]V {
	out := make(map[K]V, len(m))
	maps.Copy(out, m)
	return out
}
