package overlay

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"iter"
	"slices"
)

// ClusterSettings is the part of the cluster state that every node holds and only managers may change.
// After a recovery it is accepted from a worker only if it matches a [Checkpoint].
type ClusterSettings struct {
	Params    Params                  `json:"params"`
	Floating  []FloatingAddress       `json:"floating,omitempty"`
	Nodes     map[NodeID]NodeSettings `json:"nodes,omitempty"` // omits active, unlabelled workers
	Allow     map[NetworkID]Allowance `json:"allow,omitempty"`
	EgressIPs []EgressIP              `json:"egressIPs,omitempty"`
	// Ports has the published ports of ingress services that a worker is not allowed to publish.
	Ports map[ServiceID][]Publish `json:"ports,omitempty"`
	// IngressNodes has the ingress nodes of the services in Ports that have a list. Level 13.
	IngressNodes map[ServiceID][]string `json:"ingressNodes,omitempty"`
	// Policies has the last policy change of each network that has or had a policy.
	Policies map[NetworkID]PolicyVersion `json:"policies,omitempty"`
}

// NodeSettings is what an operator sets on a node. The zero value is an active worker.
type NodeSettings struct {
	Manager      bool              `json:"manager,omitempty"`
	Availability Availability      `json:"availability,omitempty"` // empty for Active
	Labels       map[string]string `json:"labels,omitempty"`
}

// Settings returns the fields of the node that an operator sets.
func (n Node) Settings() NodeSettings {
	s := NodeSettings{Manager: n.Role == Manager, Labels: n.Labels}
	if n.Availability != Active {
		s.Availability = n.Availability
	}
	return s
}

// NewClusterSettings extracts the settings from the cluster state.
func NewClusterSettings(
	params Params, floating []FloatingAddress, egress []EgressIP, nodes map[NodeID]Node,
	networks iter.Seq2[NetworkID, Network], services iter.Seq2[ServiceID, Service],
) ClusterSettings {
	s := ClusterSettings{
		Params:    params,
		Floating:  floating,
		EgressIPs: egress,
		Nodes:     map[NodeID]NodeSettings{},
		Allow:     map[NetworkID]Allowance{},
		Ports:     map[ServiceID][]Publish{},
	}

	for id, n := range nodes {
		settings := n.Settings()
		isDefault := !settings.Manager && settings.Availability == "" && len(settings.Labels) == 0
		if !isDefault {
			s.Nodes[id] = settings
		}
	}

	for id, n := range networks {
		if !n.Allow.IsZero() {
			s.Allow[id] = n.Allow
		}
		if n.PolicyVersion != (PolicyVersion{}) {
			if s.Policies == nil {
				s.Policies = map[NetworkID]PolicyVersion{}
			}
			s.Policies[id] = n.PolicyVersion
		}
	}

	for id, service := range services {
		if !service.Ingress() { // not every node holds it
			continue
		}
		managerOnly := slices.DeleteFunc(slices.Clone(service.Publish), params.WorkerMayPublish)
		if len(managerOnly) > 0 {
			s.Ports[id] = managerOnly
		}
		if len(managerOnly) > 0 && len(service.IngressNodes) > 0 {
			if s.IngressNodes == nil {
				s.IngressNodes = map[ServiceID][]string{}
			}
			s.IngressNodes[id] = service.IngressNodes
		}
	}
	return s
}

// WorkerMayPublish reports whether a worker may publish a service on the port.
func (p Params) WorkerMayPublish(port Publish) bool {
	list := p.Publishable
	if list == nil {
		list = DefaultPublishable
	}
	return list.Has(PortSpan{First: port.Port, Last: port.Last()})
}

// Digest returns the SHA-256 of the settings in hex.
func (s ClusterSettings) Digest() string {
	h := sha256.New()
	_ = json.NewEncoder(h).Encode(s) // sorts maps, and no field can fail to encode
	return hex.EncodeToString(h.Sum(nil))
}

// Checkpoint is the managers' signed summary of the state that workers may not change. Nodes store
// it with the cluster state and return it during a recovery.
type Checkpoint struct {
	V int `json:"v"`
	Place
	Index    uint64 `json:"index"`    // Raft index of the last change that it covers
	Settings string `json:"settings"` // see [ClusterSettings.Digest]
	// Tokens has the join tokens that are neither revoked nor used up, by ID. It is nil if there
	// are too many to list.
	Tokens map[string]TokenUse `json:"tokens"`
	// UnlockKey identifies the key without revealing it. It is empty without autolock.
	UnlockKey KeyID    `json:"unlockKey,omitempty"`
	Keys      KeyTimes `json:"keys,omitzero"`
	// Protected has the networks that workers may not change. If there are too many to list, it is
	// nil and ProtectedTruncated is set.
	Protected          map[NetworkID]NetworkDigest `json:"protected,omitempty"`
	ProtectedTruncated bool                        `json:"protectedTruncated,omitempty"`
}

// NetworkDigest holds hashes of a network's settings and of all its services.
type NetworkDigest struct {
	Spec     string `json:"n"`
	Services string `json:"s"`
}

// TokenUse is the part of a join token that a Checkpoint records. It contains no secret.
type TokenUse struct {
	Used    int   `json:"used,omitempty"`
	Expires int64 `json:"expires,omitempty"` // Unix seconds; 0 is never
}

// CheckCheckpoint returns the checkpoint if the cluster's signing key has signed it.
func (t Trust) CheckCheckpoint(s Signed) (Checkpoint, error) {
	var c Checkpoint
	if err := t.verifyManagerSigned(DomainCheckpoint, s, &c); err != nil {
		return Checkpoint{}, err
	}
	return c, t.checkCluster(DomainCheckpoint, c.Place)
}
