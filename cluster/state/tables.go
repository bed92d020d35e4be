package state

import (
	"crypto/ed25519"

	"github.com/heddle-net/heddle/overlay"
)

// tables holds the rows. Rows are replaced rather than modified, so readers may keep them.
type tables struct {
	applied  uint64 // index of the last applied entry
	revision uint64 // index of the last entry that changed a row
	digest   string // history digest at revision
	level    int    // the cluster's feature level
	cluster
	nodes    cowMap[overlay.NodeID, overlay.Node]
	removals cowMap[overlay.NodeID, overlay.Signed]
	networks cowMap[overlay.NetworkID, *network]
	tokens   cowMap[string, Token]
	services cowMap[overlay.ServiceID, *overlay.Service]
	members  cowMap[overlay.NodeID, member] // current and former nodes
	outcomes outcomeRing

	// Lookup tables derived from the rows above.
	signer         ed25519.PrivateKey // derived from Signing[0]
	lastRemoval    uint64             // index of the newest removal
	nodesByName    map[string]overlay.NodeID
	tokensByHash   map[string]string // token hash to ID
	networksByName map[string]overlay.NetworkID
	vnis           map[uint32]bool
	subnets        subnetIndex
	leasedNetworks map[overlay.NodeID]map[overlay.NetworkID]bool // where each node has a lease
	pools          map[overlay.NetworkID]*networkPool

	servicesByName    map[serviceName]overlay.ServiceID
	servicesByDNSName map[serviceName][]overlay.ServiceID // by lower-case name and by alias
	// ports holds the published ports, excluding ranges.
	ports map[overlay.ProtoPort]map[overlay.ServiceID]overlay.PublishMode
	// rangeServices holds the services that publish a port range.
	rangeServices map[overlay.ServiceID]bool
	// ingressCount counts the ingress services per network. Zero counts are deleted.
	ingressCount map[overlay.NetworkID]int

	checkpoint overlay.Signed // cached; see signedCheckpoint

	changes []rowKey // made by the command being applied
	// maybeBare is set during a transaction, and collects the networks for dropBareLeases. Nodes must stay
	// in a network whose only ingress port passes from one service to another.
	maybeBare map[overlay.NetworkID]bool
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

// subnets returns the network's subnets of one address family.
func (n *network) subnets(v4 bool) (subnets []overlay.Subnet) {
	for _, s := range n.def.Subnets {
		if s.Prefix.Addr().Is4() == v4 {
			subnets = append(subnets, s)
		}
	}
	return subnets
}

func newTables() *tables {
	return &tables{
		level:    firstLevel,
		nodes:    newCowMap[overlay.NodeID, overlay.Node](),
		removals: newCowMap[overlay.NodeID, overlay.Signed](),
		networks: newCowMap[overlay.NetworkID, *network](),
		tokens:   newCowMap[string, Token](),
		services: newCowMap[overlay.ServiceID, *overlay.Service](),
		members:  newCowMap[overlay.NodeID, member](),
		outcomes: outcomeRing{byReq: map[string]int{}},

		nodesByName:    map[string]overlay.NodeID{},
		tokensByHash:   map[string]string{},
		networksByName: map[string]overlay.NetworkID{},
		vnis:           map[uint32]bool{},
		leasedNetworks: map[overlay.NodeID]map[overlay.NetworkID]bool{},
		pools:          map[overlay.NetworkID]*networkPool{},

		servicesByName:    map[serviceName]overlay.ServiceID{},
		servicesByDNSName: map[serviceName][]overlay.ServiceID{},
		ports:             map[overlay.ProtoPort]map[overlay.ServiceID]overlay.PublishMode{},
		rangeServices:     map[overlay.ServiceID]bool{},
		ingressCount:      map[overlay.NetworkID]int{},
	}
}

// apply executes a command. On error, all rows are unchanged.
func (t *tables) apply(c Command, index uint64) (ref, error) {
	if _, isInit := c.(Init); !isInit && t.Cluster == "" {
		return ref{}, overlay.Errorf(overlay.NotMember,
			"there is no cluster yet; create one with `heddle init`")
	}
	return c.apply(t, index)
}

// markChanged records rows that the current command has changed.
func (t *tables) markChanged(keys ...rowKey) { t.changes = append(t.changes, keys...) }

// sign signs body with the cluster's signing key.
func (t *tables) sign(domain overlay.Domain, body any) (overlay.Signed, error) {
	return overlay.Sign(domain, t.signer, body)
}

// setCluster stores validated cluster-wide values.
func (t *tables) setCluster(c cluster) {
	t.cluster = c
	t.signer = nil
	if len(c.Signing) > 0 {
		t.signer = ed25519.NewKeyFromSeed(c.Signing[0])
	}
}
