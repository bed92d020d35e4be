package state

import (
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"

	"github.com/heddle-net/heddle/overlay"
)

// Snapshot is an immutable copy of the state. It contains the cluster's secrets.
type Snapshot struct{ file snapshotFile }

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
	return &Snapshot{file: s.tables.toSnapshot()}
}

// toSnapshot returns the state in snapshot form.
func (t *tables) toSnapshot() snapshotFile {
	networks := make(map[overlay.NetworkID]snapshotNetwork, len(t.networks.rows))
	for id, n := range t.networks.rows {
		networks[id] = snapshotNetwork{Network: n.def, Leases: n.leases, Fenced: n.fenced, Cooling: n.cooling}
	}

	return snapshotFile{
		V:        1,
		Level:    t.level,
		Applied:  t.applied,
		Revision: t.revision,
		Digest:   t.digest,
		cluster:  t.cluster,
		Nodes:    t.nodes.share(),
		Members:  t.members.share(),
		Removals: t.removals.share(),
		Networks: networks,
		Tokens:   t.tokens.share(),
		Services: t.services.share(),
		Done:     t.outcomes.ordered(),
	}
}

// Write encodes the snapshot in the "snapshot" format. Equal states produce identical bytes.
func (s *Snapshot) Write(w io.Writer) error {
	if err := json.NewEncoder(w).Encode(s.file); err != nil {
		return fmt.Errorf("failed to write snapshot: %w", err)
	}
	return nil
}

// Restore atomically replaces the state with a snapshot that Write produced. Every error except one
// from r is [Fatal].
func (s *State) Restore(r io.Reader) error {
	data, err := io.ReadAll(r)
	if err != nil {
		return fmt.Errorf("failed to read snapshot: %w", err)
	}

	file, err := decodeSnapshot(data)
	if err != nil {
		return err
	}
	t, err := file.toTables()
	if err != nil {
		return fatalf("inconsistent snapshot: %w", err)
	}

	s.replaceTables(t)
	return nil
}

// decodeSnapshot parses the "snapshot" format. An unsupported version or feature level takes
// precedence over the unknown fields that it explains.
func decodeSnapshot(data []byte) (*snapshotFile, error) {
	var file snapshotFile
	strictErr := decodeStrict(data, &file)
	header := struct{ V, Level int }{V: file.V, Level: file.Level}
	if strictErr != nil { // possibly a newer version
		if err := json.Unmarshal(data, &header); err != nil {
			return nil, fatalf("failed to decode snapshot: %w", err)
		}
	}

	if err := checkReadable("snapshot", header.V, header.Level); err != nil {
		return nil, err
	}
	if strictErr != nil {
		return nil, fatalf("failed to decode snapshot: %w", strictErr)
	}
	return &file, nil
}

// toTables validates the rows and builds the lookup tables. Its errors can become the result of a
// Learn command.
func (f *snapshotFile) toTables() (*tables, error) {
	if err := f.check(); err != nil {
		return nil, err
	}

	t := newTables()
	t.applied = f.Applied
	t.revision = f.Revision
	t.digest = f.Digest
	t.level = f.Level
	t.setCluster(f.cluster)

	if err := t.restoreNodes(f); err != nil {
		return nil, err
	}
	if err := t.restoreTokens(f.Tokens); err != nil {
		return nil, err
	}

	for _, id := range sortedKeys(f.Networks) {
		n := f.Networks[id]
		if err := t.restoreNetwork(id, n); err != nil {
			return nil, fmt.Errorf("network %s: %w", n.Network.Name, err)
		}
	}
	for _, id := range sortedKeys(f.Services) {
		s := f.Services[id]
		if s == nil {
			return nil, fmt.Errorf("service %s is empty", id)
		}
		if err := t.restoreService(id, *s); err != nil {
			return nil, fmt.Errorf("service %s: %w", s.Name, err)
		}
	}

	for _, o := range f.Done {
		t.outcomes.add(o)
	}
	return t, nil
}

// check validates the snapshot's cluster-wide values.
func (f *snapshotFile) check() error {
	if f.Revision > f.Applied {
		return fmt.Errorf("revision %d is later than the last applied entry %d", f.Revision, f.Applied)
	}
	if len(f.Done) > maxOutcomes {
		return fmt.Errorf("too many recorded requests (%d)", len(f.Done))
	}

	if f.Cluster == "" {
		objects := len(f.Signing) + len(f.Nodes) + len(f.Removals) +
			len(f.Networks) + len(f.Tokens) + len(f.Services)
		if objects > 0 {
			return errors.New("it has objects but no cluster ID")
		}
		return nil
	}

	hasValidKeys := publicKeyOf(f.CAKey) != nil &&
		validKeys(f.Signing, ed25519.SeedSize) && validKeys(f.GossipKeys, GossipKeySize)
	if !hasValidKeys {
		return errors.New("a key is malformed")
	}
	return nil
}

// restoreNodes adds the current and the removed nodes of a snapshot.
func (t *tables) restoreNodes(f *snapshotFile) error {
	for _, id := range sortedKeys(f.Nodes) {
		row := f.Nodes[id]
		if _, duplicate := t.nodesByName[row.Name]; duplicate || row.ID != id {
			return fmt.Errorf("node %s has a duplicate name or a mismatched ID", row.Name)
		}
		t.nodes.rows[id] = row
		t.nodesByName[row.Name] = id
	}
	maps.Copy(t.members.rows, f.Members)

	for _, id := range sortedKeys(f.Removals) {
		signed := f.Removals[id]
		var removal overlay.Removal
		if err := signed.Decode(overlay.DomainRemoval, &removal); err != nil {
			return fmt.Errorf("invalid removal of node %s: %w", id.Short(), err)
		}
		t.removals.rows[id] = signed
		t.lastRemoval = max(t.lastRemoval, removal.Index)
	}
	return nil
}

func (t *tables) restoreTokens(tokens map[string]Token) error {
	for _, id := range sortedKeys(tokens) {
		token := tokens[id]
		if _, duplicate := t.tokensByHash[string(token.Hash)]; duplicate || token.ID != id {
			return fmt.Errorf("token %s has a duplicate secret or a mismatched ID", id)
		}
		t.tokens.rows[id] = token
		t.tokensByHash[string(token.Hash)] = id
	}
	return nil
}

// restoreNetwork validates and adds a network with its leases. The nodes must already be restored.
func (t *tables) restoreNetwork(id overlay.NetworkID, saved snapshotNetwork) error {
	n := &network{
		def:     saved.Network,
		leases:  cloneNonNil(saved.Leases),
		fenced:  cloneNonNil(saved.Fenced),
		cooling: saved.Cooling,
	}
	if err := n.def.Validate(); err != nil {
		return err
	}
	if _, duplicate := t.networksByName[n.def.Name]; duplicate || t.vnis[n.def.VNI] || n.def.ID != id {
		return errors.New("duplicate name or VNI, or mismatched ID")
	}

	for _, grants := range sortedValues(n.fenced) {
		if err := checkGrants(n.def, grants); err != nil {
			return err
		}
	}
	for _, c := range n.cooling {
		if err := checkGrants(n.def, c.asGrants()); err != nil {
			return err
		}
	}

	t.networks.rows[id] = n
	t.indexNetwork(id)
	for _, node := range sortedKeys(n.leases) {
		if err := t.restoreLease(n.def, node, n.leases[node]); err != nil {
			return err
		}
	}
	return nil
}

// restoreLease validates a node's lease and marks its addresses as used.
func (t *tables) restoreLease(n overlay.Network, node overlay.NodeID, signed overlay.Signed) error {
	var lease overlay.Lease
	if err := signed.Decode(overlay.DomainLease, &lease); err != nil {
		return err
	}
	if _, isMember := t.nodes.rows[node]; !isMember || lease.Node != node || lease.Network != n.ID {
		return fmt.Errorf("the lease of node %s names another node or network, or the node is not a member",
			node.Short())
	}
	if err := checkGrants(n, lease.Grants); err != nil {
		return err
	}

	pool := t.pools[n.ID]
	for _, g := range lease.Grants {
		addrs := rangeOf(g)
		if pool.used.Free(addrs) != addrs.Len() {
			return fmt.Errorf("%s-%s is leased twice, or reserved", g.First, g.Last)
		}
		pool.used.Add(addrs)
	}

	pool.grants[node] = lease.Grants
	t.addParticipant(node, n.ID)
	return nil
}

// checkGrants returns an error unless each grant lies within one subnet of the network.
func checkGrants(n overlay.Network, grants []overlay.GrantedRange) error {
	for _, g := range grants {
		subnet, ok := n.SubnetOf(g.First)
		if !ok || !subnet.Prefix.Contains(g.Last) || g.Last.Less(g.First) {
			return fmt.Errorf("%s-%s is not an address range in the network", g.First, g.Last)
		}
	}
	return nil
}
