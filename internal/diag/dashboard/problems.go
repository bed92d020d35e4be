package dashboard

import (
	"fmt"
	"strings"

	"github.com/heddle-net/heddle/internal/terms"
	"github.com/heddle-net/heddle/overlay"
)

// Each function in this file returns a short description of an object's problem, or "".

func nodeProblem(n overlay.NodeRow, paths []overlay.DataPath) string {
	if n.Status == "down" {
		return "is unreachable"
	}
	for _, path := range paths {
		if path.Impaired() {
			return "is avoided: " + path.Reason()
		}
	}
	return ""
}

func networkProblem(n overlay.NetworkRow) string {
	for _, c := range n.IPAM.Config {
		if c.Addresses > 0 && c.InUse >= c.Addresses {
			return fmt.Sprintf("has no free address in %s", c.Subnet)
		}
	}
	return ""
}

func serviceProblem(s overlay.ServiceRow) string {
	if s.IsExternal() {
		return ""
	}

	problem := "has no active backend: "
	var why []string
	for _, b := range s.Backends {
		if b.Used && b.Out == "" {
			return ""
		}
		if b.Used {
			problem = "uses a last resort: "
		}
		why = append(why, workloadOn(b)+" is "+terms.BackendState.Text(b.Out))
	}
	if len(why) == 0 {
		return "has no backends"
	}
	if len(why) > 3 {
		why = append(why[:3], "…")
	}
	return problem + strings.Join(why, ", ")
}

// workloadOn names a backend with its node, because replicas on different nodes often share a name.
func workloadOn(b overlay.BackendRow) string {
	if b.Node == "" {
		return b.Workload
	}
	return b.Workload + " on " + b.Node
}

func endpointProblem(e overlay.Endpoint) string {
	switch {
	case e.State == overlay.EndpointLost:
		return "has lost its network namespace"
	case e.State == overlay.EndpointFailed:
		return "could not be configured in its node's kernel"
	case strings.HasPrefix(e.Health, overlay.HealthUnhealthy):
		return "is " + e.Health
	}
	return ""
}
