package overlay

import "reflect"

// MaxSteps is the maximum number of steps in a transaction.
const MaxSteps = 100_000

// Transaction is a list of changes that the managers make at one revision, or not at all.
type Transaction struct {
	// If holds the entries of [Definitions].Versions that the steps depend on, with "" for an entry that
	// must be absent. If one has changed, the transaction fails with an error of kind Conflict.
	If    map[string]string `json:"if,omitempty"`
	Steps []Step            `json:"steps"` // each sees the result of the earlier ones
}

// The keys of [Definitions].Versions.
const (
	// VersionOfCluster covers the settings, node labels, floating IPs and egress IPs.
	VersionOfCluster = "cluster"
	// VersionOfNetwork, followed by a name, covers a network with its policy and services.
	VersionOfNetwork = "network/"
	// VersionOfOwner, followed by a name, covers the list of networks in which that owner has anything.
	VersionOfOwner = "owner/"
	// VersionOfIngressNodes exists if a service has a list of ingress nodes. Stored transactions
	// have it as a condition, so replay needs it.
	VersionOfIngressNodes = "ingress-nodes"
)

// Step is one request of a transaction. Apart from Title and Ref, it sets exactly one field, which has the
// name of the call that makes the same change by itself.
type Step struct {
	Title string `json:"title,omitempty"` // for errors, such as "create network shop"
	Ref   string `json:"ref,omitempty"`   // the object to update or remove; for a policy, its network

	UpdateCluster *ClusterUpdate `json:"updateCluster,omitempty"`
	UpdateNode    *NodeUpdate    `json:"updateNode,omitempty"` // only labels

	CreateNetwork *NetworkWithPolicy `json:"createNetwork,omitempty"` // the policy is optional
	UpdateNetwork *NetworkUpdate     `json:"updateNetwork,omitempty"`
	RemoveNetwork bool               `json:"removeNetwork,omitempty"`
	ApplyPolicy   *PolicyRequest     `json:"applyPolicy,omitempty"`
	RemovePolicy  bool               `json:"removePolicy,omitempty"`

	CreateService *ServiceRequest `json:"createService,omitempty"`
	UpdateService *ServiceUpdate  `json:"updateService,omitempty"`
	RemoveService bool            `json:"removeService,omitempty"`

	CreateAddress  *FloatingAddress `json:"createAddress,omitempty"`
	RemoveAddress  bool             `json:"removeAddress,omitempty"`
	CreateEgressIP *EgressIPRequest `json:"createEgressIP,omitempty"` // creates no floating IPs
	RemoveEgressIP bool             `json:"removeEgressIP,omitempty"`

	// These two have no call of their own.
	SetAddressOwner  string `json:"setAddressOwner,omitempty"`
	SetEgressIPOwner string `json:"setEgressIPOwner,omitempty"`
}

// Validate checks that the step is one request that a transaction can hold.
func (s Step) Validate() error {
	s.Title, s.Ref = "", ""
	requests, fields := 0, reflect.ValueOf(s)
	for i := range fields.NumField() {
		if !fields.Field(i).IsZero() {
			requests++
		}
	}

	switch u := s.UpdateNode; {
	case requests != 1:
		return Errorf(Invalid, "the step has %d requests; set exactly one", requests)
	case u != nil && !reflect.DeepEqual(*u, NodeUpdate{Labels: u.Labels, DropLabels: u.DropLabels}):
		return Errorf(Invalid, "a transaction can change only the labels of a node; use PATCH /v1/nodes/{ref} for the rest")
	case s.ApplyPolicy != nil && s.ApplyPolicy.DryRun:
		return Errorf(Invalid, "a transaction cannot hold a dry run; use PUT /v1/networks/{ref}/policy")
	}
	return nil
}

// StepResult describes a step of a transaction that has been committed.
type StepResult struct {
	Warnings []string `json:",omitempty"`
	// Error says why the nodes could not put the change into effect.
	Error string `json:",omitempty"`
}
