package metrics

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/cluster"
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/reconcile"
	"github.com/heddle-net/heddle/internal/histogram"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/dns"
)

// Node is the parts of a daemon that have counted something.
type Node struct {
	Version    string
	Self       overlay.NodeID // "" while it is nobody
	Kernel     Kernel
	Reconciler Reconciler
	Resolver   interface{ Questions() dns.Questions }
	// Connections tells what this node's workloads have begun by the addresses of services, and
	// where that was counted.
	Connections func(each func(place string, t datapath.Traffic))
	Agent       Agent                // nil where there is none
	Own         []overlay.NetworkRow // networks of this node alone
	Member      *Member              // nil in no cluster
}

// Kernel is what the kernel has counted.
type Kernel interface {
	LinkTraffic(datapath.NS) (map[string]datapath.LinkTraffic, error)
	Dropped(datapath.NS) (map[string]map[datapath.Forgery]uint64, error)
	AllowCounts() (map[string]datapath.AllowCounts, error)
	Denied() (received, sent uint64, err error)
}

// Reconciler keeps the kernel as wanted.
type Reconciler interface {
	Status() reconcile.Status
	Rounds() (histogram.Counts, []reconcile.Round)
}

// Agent knows this node's workloads.
type Agent interface {
	Counts(context.Context) ([]agent.Counts, error)
}

// Member is what a node has in a cluster.
type Member struct {
	Facts       *overlay.Facts
	Connected   bool // a manager answers
	Gossip      Gossip
	Credentials interface{ Expires() (own, ca time.Time) }
	Manager     Manager // nil where none runs on this node
}

// Gossip is what a node knows of the others.
type Gossip interface {
	Peers() []overlay.PeerStatus
	Counters() map[string]uint64
	Acknowledged() histogram.Counts
}

// Manager is the one on this node.
type Manager interface {
	Counts(networks int) cluster.Counts
}
