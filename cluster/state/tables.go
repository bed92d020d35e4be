package state

import (
	"crypto/ed25519"
	"maps"
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// tables holds the rows. Rows are replaced rather than modified, so readers may keep them.
type tables struct {
	applied  uint64 // index of the last applied entry
	revision uint64 // index of the last entry that changed a row
	digest   string // history digest at revision
	level    int    // the cluster's feature level
	cluster
	nodes    cow[overlay.NodeID, overlay.Node]
	removals cow[overlay.NodeID, overlay.Signed]
	networks cow[overlay.NetworkID, *network]
	tokens   cow[string, Token]
	services cow[overlay.ServiceID, *overlay.Service]
	members  cow[overlay.NodeID, member] // current and former nodes
	done     outcomes

	// Lookup tables derived from the rows above.
	signer         ed25519.PrivateKey // derived from Signing[0]
	removed        uint64             // index of the newest removal
	nodesByName    map[string]overlay.NodeID
	tokensByHash   map[string]string // token hash to ID
	networksByName map[string]overlay.NetworkID
	vnis           map[uint32]bool
	subnets        subnets
	leased         map[overlay.NodeID]map[overlay.NetworkID]bool
	pools          map[overlay.NetworkID]*pool

	servicesByName map[serviceName]overlay.ServiceID
	// ports holds the published ports, excluding ranges.
	ports map[overlay.ProtoPort]map[overlay.ServiceID]overlay.PublishMode
	// ranges holds the services that publish a port range.
	ranges map[overlay.ServiceID]bool
	// ingress counts the ingress services per network. Zero counts are deleted.
	ingress map[overlay.NetworkID]int

	checkpoint overlay.Signed // cached; see signedCheckpoint

	changes []key // made by the command being applied
}

// cluster holds the cluster-wide values.
type cluster struct {
	overlay.Place
	Params         overlay.Params     `json:"params"`
	CA             []byte             `json:"ca"`
	CAKey          ed25519.PrivateKey `json:"caKey"`
	Signing        [][]byte           `json:"signingKeys"` // seeds; the first signs
	Ring           []overlay.RingKey  `json:"ring"`
	GossipKeys     [][]byte           `json:"gossipKeys"`
	GossipRotation gossipRotation     `json:"keying,omitzero"`     // level 6
	UnlockKey      []byte             `json:"unlockKey,omitempty"` // for encryption at rest; level 7
	NextNumber     uint32             `json:"nextNumber"`          // number of the next node
	NextVNI        uint32             `json:"nextVNI"`             // where the search for a free VNI starts

	// Added in level 7.

	SigningRotation signingRotation `json:"resigning,omitzero"`
	// CARotation is the index of the CA rotation, until every node has a new certificate.
	CARotation uint64           `json:"renewing,omitempty"`
	Former     [][]byte         `json:"formerCAs,omitempty"` // see [RotateCA]
	Made       overlay.KeyTimes `json:"made,omitzero"`       // see keyTimes
	// Ends maps each finished epoch to its last log index in this history.
	Ends map[uint64]uint64 `json:"ends,omitempty"`

	Floating  []overlay.FloatingAddress `json:"floating,omitempty"`  // sorted; level 9
	EgressIPs []overlay.EgressIP        `json:"egressIPs,omitempty"` // sorted by name; level 10

	// CheckpointIndex is the index of the last change that a checkpoint covers; level 10.
	CheckpointIndex uint64 `json:"checkpointIndex,omitempty"`
}

// member holds data about a node that is not sent to other nodes.
type member struct {
	Name  string `json:"name"`
	Token string `json:"token,omitempty"` // ID of the token that it joined with
	// Set if the node was removed without its consent.
	Removed int64 `json:"removed,omitempty"` // Unix seconds
	Forced  bool  `json:"forced,omitempty"`
}

// network is a network's row.
type network struct {
	def    overlay.Network
	leases map[overlay.NodeID]overlay.Signed
	// fenced holds the addresses of nodes that were removed without their consent.
	fenced  map[overlay.NodeID][]overlay.GrantedRange
	cooling []cooldown // oldest first
}

// cooldown is a range of recently released addresses. It is held back while other nodes may still
// associate them with their previous owner.
type cooldown struct {
	First netip.Addr `json:"first"`
	Last  netip.Addr `json:"last"`
	Until int64      `json:"until"` // Unix seconds
}

// cooldownSeconds is how long released addresses are held back, unless no others are left.
const cooldownSeconds = 60

// pool tracks the unavailable addresses of a network: reserved, leased, fenced, cooling down or
// used as a virtual IP.
type pool struct {
	used     ipam.Set
	held     map[overlay.NodeID][]overlay.GrantedRange
	vips     map[netip.Addr]overlay.ServiceID
	services map[overlay.ServiceID]bool // all services in the network
}

// subnets returns the network's subnets of one address family.
func (n *network) subnets(v4 bool) (out []overlay.Subnet) {
	for _, s := range n.def.Subnets {
		if s.Prefix.Addr().Is4() == v4 {
			out = append(out, s)
		}
	}
	return out
}

func newTables() *tables {
	return &tables{
		level:    1,
		nodes:    newCow[overlay.NodeID, overlay.Node](),
		removals: newCow[overlay.NodeID, overlay.Signed](),
		networks: newCow[overlay.NetworkID, *network](), tokens: newCow[string, Token](),
		members: newCow[overlay.NodeID, member](), done: outcomes{byReq: map[string]int{}},
		nodesByName: map[string]overlay.NodeID{}, tokensByHash: map[string]string{},
		networksByName: map[string]overlay.NetworkID{},
		vnis:           map[uint32]bool{}, leased: map[overlay.NodeID]map[overlay.NetworkID]bool{},
		pools:          map[overlay.NetworkID]*pool{},
		services:       newCow[overlay.ServiceID, *overlay.Service](),
		servicesByName: map[serviceName]overlay.ServiceID{},
		ports:          map[overlay.ProtoPort]map[overlay.ServiceID]overlay.PublishMode{},
		ranges:         map[overlay.ServiceID]bool{}, ingress: map[overlay.NetworkID]int{},
	}
}

// apply executes a command. On error, all rows are unchanged.
func (t *tables) apply(c Command, index uint64) (ref, error) {
	if _, first := c.(Init); !first && t.Cluster == "" {
		return ref{}, overlay.Errorf(overlay.NotMember,
			"there is no cluster yet; create one with `heddle init`")
	}
	return c.apply(t, index)
}

// changed records rows that the current command has changed.
func (t *tables) changed(k ...key) { t.changes = append(t.changes, k...) }

// sign signs body with the cluster's signing key.
func (t *tables) sign(d overlay.Domain, body any) (overlay.Signed, error) {
	return overlay.Sign(d, t.signer, body)
}

// setCluster stores validated cluster-wide values.
func (t *tables) setCluster(c cluster) {
	t.cluster, t.signer = c, nil
	if len(c.Signing) > 0 {
		t.signer = ed25519.NewKeyFromSeed(c.Signing[0])
	}
}

// cow is a copy-on-write map.
type cow[K comparable, V any] struct {
	m      map[K]V
	shared bool
}

func newCow[K comparable, V any]() cow[K, V] { return cow[K, V]{m: map[K]V{}} }

// share returns the map for reading. The next edit copies it.
func (c *cow[K, V]) share() map[K]V {
	c.shared = true
	return c.m
}

// edit returns the map for writing.
func (c *cow[K, V]) edit() map[K]V {
	if c.shared {
		c.m, c.shared = maps.Clone(c.m), false
	}
	return c.m
}
