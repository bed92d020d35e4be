package overlay

import (
	"net/netip"
	"time"
)

// NetworkUpdate changes the mutable settings of a network.
type NetworkUpdate struct {
	Name       string            `json:"name,omitempty"`       // new name
	Labels     map[string]string `json:"labels,omitempty"`     // labels to set
	DropLabels []string          `json:"dropLabels,omitempty"` // labels to remove
	Subnets    []Subnet          `json:"subnets,omitempty"`    // subnets to add
	// Parents sets parent interfaces of a shared network, by node name or ID.
	Parents  Parents   `json:"parents,omitempty"`
	Allow    Allowance `json:"allow,omitzero"`    // entries to add
	Disallow Allowance `json:"disallow,omitzero"` // entries to remove

	Multicast MulticastUpdate `json:"multicast,omitzero"`
}

// ClusterUpdate changes the mutable parameters of a cluster.
type ClusterUpdate struct {
	AddPools []netip.Prefix `json:"addPools,omitempty"` // subnet pools to add
	// Publishable replaces the ports that workers may publish, unless it is nil.
	Publishable PortList `json:"publishable,omitzero"`
	// RotateKeys and RotateCA replace the rotation intervals, unless they are 0.
	RotateKeys Cycle `json:"rotateKeys,omitzero"`
	RotateCA   Cycle `json:"rotateCA,omitzero"`
	// TransitSubnet replaces the subnet of the nodes' IPv4 transit addresses.
	TransitSubnet netip.Prefix `json:"transitSubnet,omitzero"`
	// ReadOnlyWorkers replaces the setting of the same name, unless it is nil.
	ReadOnlyWorkers *bool `json:"readOnlyWorkers,omitempty"`
	// ElectionTimeout replaces the setting of the same name, unless it is 0.
	ElectionTimeout time.Duration `json:"electionTimeout,omitempty"`
}

// NodeUpdate changes a node's settings.
type NodeUpdate struct {
	Role         Role         `json:"role,omitempty"`
	Availability Availability `json:"availability,omitempty"`

	Labels     map[string]string `json:"labels,omitempty"`     // labels to set
	DropLabels []string          `json:"dropLabels,omitempty"` // labels to remove

	// The remaining fields apply only to the node that receives the request.

	// AdvertiseAddr is the IP address, interface or DNS name at which other nodes reach this one.
	AdvertiseAddr string `json:"advertiseAddr,omitempty"`
	// Nodes lists new addresses of other nodes, for when all addresses have changed and the nodes
	// cannot find each other.
	Nodes []netip.Addr `json:"nodes,omitempty"`
	// NodeHosts is like Nodes, for DNS names.
	NodeHosts []string `json:"nodeHosts,omitempty"`
}

// ChangesRow reports whether u changes the node's entry in the cluster state.
func (u NodeUpdate) ChangesRow() bool {
	return u.Role != "" || u.Availability != "" || len(u.Labels)+len(u.DropLabels) > 0
}

// MovesNode reports whether u changes node addresses.
func (u NodeUpdate) MovesNode() bool {
	return u.AdvertiseAddr != "" || len(u.Nodes)+len(u.NodeHosts) > 0
}
