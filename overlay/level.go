package overlay

import (
	"fmt"
	"strings"
)

// Level is the highest feature level that this build supports. The cluster's level rises once all
// managers support the next one. A feature is stored, and requested from other nodes, only after
// the cluster has reached its level.
const Level = 10

// Features summarizes, for messages, what this build's level adds. docs/guide/upgrading.md has the
// full list.
const Features = "NAT traversal, devices, network policies, multicast, egress IPs and other features"

// IngressLevel is the feature level that added source IP preservation on ingress ports, service
// policies and floating IPs.
const IngressLevel = 9

// CoexistenceLevel is the feature level that added the configurable transit subnet and the signed
// checkpoints that recovery verifies.
const CoexistenceLevel = 10

// Level returns the highest feature level that the peer supports. The earliest builds report none
// and are at level 1.
func (h Hello) Level() int { return max(1, h.Reads["level"].Max) }

// Behind describes, for messages, the managers that are not known to support a feature level.
// record returns a node's node record.
func Behind(level int, managers []Node, record func(NodeID) (NodeRecord, bool)) []string {
	var out []string
	for _, n := range managers {
		r, known := record(n.ID)
		switch {
		case !known && level > 1:
			out = append(out, n.Name+" (version unknown)")
		case known && r.Hello.Level() < level:
			out = append(out, fmt.Sprintf("%s (heddle %s, supports level %d)", n.Name, r.Hello.Version,
				r.Hello.Level()))
		}
	}
	return out
}

// Waits returns the error for an operation that is blocked by nodes below a feature level.
func Waits(what string, level int, behind []string) error {
	return Errorf(Unsupported, "%s requires feature level %d; upgrade heddle on %s",
		what, level, strings.Join(behind, ", "))
}
