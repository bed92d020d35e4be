package overlay

import (
	"time"

	"github.com/heddle-net/heddle/overlay/problem"
)

// Status is the responding node's own status, as shown by `heddle status`.
type Status struct {
	Version   string
	Member    bool
	Cluster   string `json:",omitempty"`
	Node      NodeID `json:",omitempty"`
	Name      string
	Role      Role         `json:",omitempty"`
	Addr      string       `json:",omitempty"`
	DataPath  string       `json:",omitempty"`
	FastPath  string       `json:",omitempty"` // as in NodeRow
	Ports     []PortStatus `json:",omitempty"`
	Revision  uint64
	Level     int `json:",omitempty"` // the cluster's feature level, as known to this node
	Managers  []ManagerStatus
	Peers     []PeerStatus
	Networks  int
	Endpoints []Endpoint
	Keys      []KeyRow          `json:",omitempty"` // the cluster's keys
	Problems  []string          `json:",omitempty"` // one line each, with a remedy
	Counters  map[string]uint64 `json:",omitempty"` // rejected records and frames, and drift
	// ReadOnlyWorkers is set if only managers may change networks and services.
	ReadOnlyWorkers bool `json:",omitempty"`
	// ElectionTimeout is the managers' election timeout, if it has been set.
	ElectionTimeout time.Duration `json:",omitempty"`
	// DataPaths holds the paths that are being probed, because they are in use or in doubt.
	DataPaths DataPaths `json:",omitempty"`
	// ProblemList has all of the node's problems, the worst first. Unlike Problems, it gains new kinds in
	// new versions. It is nil if the daemon's version has no such list.
	ProblemList []problem.Problem `json:",omitzero"`
	// Silenced is the number of problems that a label or the configuration keeps out of the lists.
	Silenced int `json:",omitempty"`
}

// PortStatus is a port this node listens on.
type PortStatus struct {
	Port  uint16
	Proto string // "tcp", "udp", "tcp+udp"
	Use   string
}

// ManagerStatus is this node's view of one manager.
type ManagerStatus struct {
	Name      string
	Addr      string
	Leader    bool
	Following bool   // this node receives the cluster state from it
	Error     string `json:",omitempty"`
}

// PeerStatus is this node's gossip view of another node.
type PeerStatus struct {
	Node  NodeID
	Name  string
	Addr  string
	State string // "alive", "suspect", "dead", "unknown"
	// Suspended is when the node was found dead and unresponsive to probes, which makes its
	// workloads the last resort in DNS and load balancing.
	Suspended time.Time     `json:",omitzero"`
	LastProbe time.Time     `json:",omitzero"`
	RTT       time.Duration // round-trip time of the last probe
	// Path is set unless the two nodes reach each other at their advertise addresses.
	Path PeerPath `json:",omitzero"`
}

// Copy is a node's cached view of the cluster, which may be stale. A worker has only its own
// networks, and a manager has all.
type Copy struct {
	Revision  uint64
	Age       time.Duration // since the last contact with a manager; -1 if none since startup
	Networks  []NetworkRow
	Nodes     []NodeRow
	Endpoints []Endpoint
	Services  []ServiceRow
}
