package overlay

import (
	"fmt"
	"strings"
)

// Level is the highest feature level that this build supports. The cluster's level rises once all
// managers support the next one. A feature is stored, and requested from other nodes, only after
// the cluster has reached its level.
const Level = 13

// Features summarizes, for messages, what this build's level adds. docs/guide/upgrading.md has the
// full list.
const Features = "ingress ports on a list of nodes"

// The feature level that added each feature, in order.
const (
	NetworkUpdateLevel = 2 // updating a network
	AddPoolLevel       = 2 // adding an address pool

	EncryptionLevel = 3 // encrypted networks

	ServicesLevel = 4 // services

	SharedNetworkLevel = 5 // cluster-scoped networks with a node-local driver
	NetworkRenameLevel = 5 // renaming a network, or changing its parent interfaces
	CatalogLevel       = 5 // [ClusterState].Catalog, from which workers know all networks

	AllowanceLevel   = 6 // additional workload addresses; see [Allowance]
	PortsLevel       = 6 // port ranges, SCTP, and ingress ports for one address family
	PublishableLevel = 6 // [Params].Publishable

	KeysLevel     = 7 // rotation of the CA and the signing key
	AutolockLevel = 7 // encryption of the managers' state at rest

	NodeLabelsLevel      = 8 // node labels
	ServiceNetworksLevel = 8 // adding a service to a network, or removing it from one

	IngressLevel = 9 // source IP preservation on ingress ports, service policies and floating IPs

	AuditLevel           = 10 // Raft log entries that record their author
	CoexistenceLevel     = 10 // the configurable transit subnet, and the checkpoints that recovery verifies
	EgressIPLevel        = 10 // egress IPs
	NetworkPolicyLevel   = 10 // network policies
	ReadOnlyWorkersLevel = 10 // [Params].ReadOnlyWorkers
	// DeviceLevel added devices. Older nodes would probe a device as if it were a workload, and report a
	// failure whenever it is offline.
	DeviceLevel = 10
	// MulticastLevel added multicast between nodes. Every node has to support it, because an older one
	// would not flood its workloads' frames.
	MulticastLevel = 10
	// NATLevel added NATed nodes: workers that other nodes cannot connect to, and reach through relays.
	// Every node has to support it, not only the managers.
	NATLevel = 10

	// ApplyLevel added [Definitions], networks that are created with a policy, and the owners of floating
	// IPs and egress IPs.
	ApplyLevel = 11

	// ConditionsLevel added policy selectors with several tags or with exclusions. Every node has to
	// support it, because an older one cannot decode a cluster state that has them.
	ConditionsLevel = 11

	// RoutesLevel added routes that two nodes choose together. It applies to each pair of nodes that
	// supports it, whatever the cluster's level is.
	RoutesLevel = 11

	ElectionTimeoutLevel = 11 // [Params].ElectionTimeout

	// TransactionLevel added the Raft command that makes all changes of `heddle apply` at once.
	TransactionLevel = 12

	// ServiceNamesLevel added the aliases of services, wildcard aliases and external services. Every node
	// has to support it, because each one answers the queries of its own workloads.
	ServiceNamesLevel = 12

	LongLabelsLevel = 12 // services whose route labels exceed the limits of other labels

	// CloseAfterLevel added [Policy].CloseAfter. Every node has to support it, because each one resets
	// the connections of its own clients.
	CloseAfterLevel = 12

	// IngressNodesLevel added [ServiceSpec].IngressNodes. Every node has to support it, because an older
	// one would open the ports although it is not listed.
	IngressNodesLevel = 13

	// NetworkLabelsLevel added [LabelCloseAfter] and the label heddle.required, which older nodes ignore.
	NetworkLabelsLevel = 13
)

// baseLevel is the feature level that every build supports.
const baseLevel = 1

// Level returns the highest feature level that the peer supports. The earliest builds report none
// and are at level 1.
func (h Hello) Level() int { return max(baseLevel, h.Reads["level"].Max) }

// Behind describes, for messages, those of the nodes that are not known to support a feature level.
// record returns a node's node record.
func Behind(level int, nodes []Node, record func(NodeID) (NodeRecord, bool)) []string {
	var behind []string
	for _, n := range nodes {
		r, ok := record(n.ID)
		switch {
		case !ok && level > baseLevel:
			behind = append(behind, n.Name+" (version unknown)")
		case ok && r.Hello.Level() < level:
			behind = append(behind,
				fmt.Sprintf("%s (heddle %s, supports level %d)", n.Name, r.Hello.Version, r.Hello.Level()))
		}
	}
	return behind
}

// Waits returns the "upgrade required" error for an operation that needs a feature level. It does not
// block. behind lists the nodes to upgrade, as [Behind] describes them.
func Waits(operation string, level int, behind []string) error {
	return Errorf(Unsupported, "%s requires feature level %d; upgrade heddle on %s",
		operation, level, strings.Join(behind, ", "))
}
