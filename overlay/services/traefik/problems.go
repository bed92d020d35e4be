package traefik

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay/problem"
)

var errNotEnabled = errors.New("the label traefik.enable=true is missing")

// CheckWorkload reports the labels for which [Routes] would omit a workload, whichever proxy reads them.
func CheckWorkload(name string, labels map[string]string) []problem.Problem {
	if !hasRoutes(labels) {
		return nil
	}
	_, problems := merge([]source{{subject: problem.Workload(name), labels: labels}})
	return problems
}

func hasRoutes(labels map[string]string) bool {
	return labels[LabelEnable] == Incomplete || slices.ContainsFunc(slices.Collect(maps.Keys(labels)), isRoute)
}

// invalid returns the problem of a source whose labels cannot be used.
func (src source) invalid(err error) problem.Problem {
	message := fmt.Sprintf("%s %s has no routes: %v", src.subject.Kind, src.subject.Name, err)
	p := problem.FromMessages(problem.ProxyRoutes, src.subject, message)[0]
	if errors.Is(err, errNotEnabled) { // its labels may be meant for another proxy
		p.Severity = problem.Warning
	}
	return p
}

func byText(a, b problem.Problem) int { return strings.Compare(a.Text, b.Text) }
