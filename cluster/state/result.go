package state

import "github.com/heddle-net/heddle/overlay"

// NodeResult holds a node's row.
type NodeResult struct {
	Node     overlay.Node
	Revision uint64 // revision that the result was read at
}

func nodeResult(t *tables, r ref) (any, error) {
	n, ok := t.nodes.rows[r.Node]
	if !ok {
		return nil, noNode(r.Node)
	}
	return NodeResult{Node: n, Revision: t.revision}, nil
}

// RemovalResult holds the signed removal of a node.
type RemovalResult struct {
	Removal  overlay.Signed
	Revision uint64
}

func removalResult(t *tables, r ref) (any, error) {
	return RemovalResult{Removal: t.removals.rows[r.Node], Revision: t.revision}, nil
}

// TokenResult holds a join token's row.
type TokenResult struct {
	Token    Token
	Revision uint64
}

func tokenResult(t *tables, r ref) (any, error) {
	tok, ok := t.tokens.rows[r.Token]
	if !ok {
		return nil, noToken(r.Token)
	}
	return TokenResult{Token: tok, Revision: t.revision}, nil
}

// NetworkResult holds a network's row, or only its ID if it was removed.
type NetworkResult struct {
	Network  overlay.Network
	Revision uint64
}

func networkResult(t *tables, r ref) (any, error) {
	n, ok := t.networks.rows[r.Network]
	if !ok {
		return nil, noNetwork(r.Network)
	}
	return NetworkResult{Network: n.def, Revision: t.revision}, nil
}

func removedNetwork(t *tables, r ref) (any, error) {
	return NetworkResult{Network: overlay.Network{ID: r.Network}, Revision: t.revision}, nil
}

// ServiceResult holds a service's row, or only its ID if it was removed.
type ServiceResult struct {
	Service  overlay.Service
	Revision uint64
}

func serviceResult(t *tables, r ref) (any, error) {
	s, ok := t.services.rows[r.Service]
	if !ok {
		return nil, noService(r.Service)
	}
	return ServiceResult{Service: *s, Revision: t.revision}, nil
}

func removedService(t *tables, r ref) (any, error) {
	return ServiceResult{Service: overlay.Service{ID: r.Service}, Revision: t.revision}, nil
}

// ParamsResult holds the cluster's current settings.
type ParamsResult struct {
	Params   overlay.Params
	Revision uint64
}

func paramsResult(t *tables, _ ref) (any, error) {
	return ParamsResult{Params: t.Params, Revision: t.revision}, nil
}

// KeysResult is the result of a key rotation step.
type KeysResult struct{ Revision uint64 }

func keysResult(t *tables, _ ref) (any, error) { return KeysResult{Revision: t.revision}, nil }

// LockResult is the result of changing the unlock key.
type LockResult struct{ Revision uint64 }

func lockResult(t *tables, _ ref) (any, error) { return LockResult{Revision: t.revision}, nil }

// LevelResult holds the cluster's feature level.
type LevelResult struct {
	Level    int
	Revision uint64
}

func levelResult(t *tables, _ ref) (any, error) {
	return LevelResult{Level: t.level, Revision: t.revision}, nil
}

// GrantResult holds everything that a node needs to participate in a network. Leases is shared and
// must not be modified.
type GrantResult struct {
	Network  overlay.Network
	Lease    overlay.Signed // the requesting node's lease; also in Leases
	Leases   map[overlay.NodeID]overlay.Signed
	Revision uint64
}

func grantResult(t *tables, r ref) (any, error) {
	n, ok := t.networks.rows[r.Network]
	if !ok {
		return nil, noNetwork(r.Network)
	}
	lease, ok := n.leases[r.Node]
	if !ok {
		return nil, overlay.Errorf(overlay.NotFound, "node %s no longer has a lease in network %s",
			r.Node.Short(), n.def.Name)
	}
	return GrantResult{Network: n.def, Lease: lease, Leases: n.leases, Revision: t.revision}, nil
}

func noNode(id overlay.NodeID) error {
	return overlay.Errorf(overlay.NotFound, "node %s not found; see `heddle node ls`", id.Short())
}

func noNetwork(id overlay.NetworkID) error {
	return overlay.Errorf(overlay.NotFound, "network %s not found; see `heddle network ls`", id.Short())
}

func noService(id overlay.ServiceID) error {
	return overlay.Errorf(overlay.NotFound, "service %s not found; see `heddle service ls`", id.Short())
}

func noToken(id string) error {
	return overlay.Errorf(overlay.NotFound, "join token %.32q not found; see `heddle token ls`", id)
}
