// Package review finds what a Compose file says that does not take effect across hosts, and the edits that would
// make it so. It is pure: the rollout supplies what it has observed.
// See docs/dev/decisions/0124-a-rollout-warns-about-risks.md.
package review

import (
	"fmt"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/rollout/compose"
	"github.com/heddle-net/heddle/rollout/plan"
	"github.com/heddle-net/heddle/rollout/stack"
)

// Facts describe a rollout before its first change.
type Facts struct {
	Project    *compose.Project
	Services   map[string]*Service
	Hosts      map[string]Host // those that are connected
	Bridges    map[string]bool // the keys of the project's networks that end at the host
	NamesHosts bool            // the file has a list of hosts

	Stack    *stack.Stack      // nil without `stack: true`; otherwise Project has its edits
	Networks []overlay.Network // the cluster's, if there is a Stack

	// Uninterpolated returns the model without the values of variables, which may be secrets, or nil.
	Uninterpolated func() map[string]any
	// Edits resolve the rollout's other refusals.
	Edits []compose.Fix
}

// Service is a service of the project, and what the rollout does with it.
type Service struct {
	*compose.Service
	Wanted     plan.Service
	IsSelected bool

	Hosts       []string    // on which it should run
	NewHosts    []string    // those on which this rollout creates its first container
	DataHosts   []string    // those that have its data, if it owns any
	Containers  []Container // as far as they are known
	LosesHeddle bool        // this rollout takes it out of a heddle network

	// For a stack. The maps are by host.
	PortChanges stack.Ports
	NewPorts    map[string][]overlay.Publish
	HeldPorts   map[string][]overlay.Publish // those that its old containers publish themselves
}

// Container is an existing container of a service.
type Container struct {
	Host        string
	Networks    []string // if it runs
	LostLabels  []string // the keys that its replacement removes
	HasFinished bool     // it has exited with 0
}

// Host is what a placement constraint or a network driver depends on.
type Host struct {
	Attributes map[string][]string // by a constraint's key, such as node.role
	Networks   map[string]string   // the driver of each of Docker's, by name
	LacksSwarm bool                // for certain
	PortUsers  []PortUser          // if a stack publishes ports here
	HasIPv6    bool                // likewise
}

// Severity says how a finding affects the rollout.
type Severity int

const (
	Note    Severity = iota // nothing that works now is affected
	Risk                    // this rollout would break something
	Refusal                 // Compose or Docker would fail halfway
	Fact                    // it describes the result
)

// Finding is something that does not take effect.
type Finding struct {
	Severity      Severity
	Subject, Text string
}

type review struct {
	Facts
	services    []*Service // sorted by name
	hosts       []string   // of all services
	isForSwarm  bool       // the file was written for it
	needsSwitch bool       // the edits set `stack: true`
	proposed    map[*Service][]string
	pinned      []*Service                   // to one host, without which the rollout is refused
	hasPartner  map[*Service]bool            // a note has named one
	words       map[*Service]map[string]bool // see mentions

	findings []Finding
	fixes    []compose.Fix
}

// Run returns the findings, and the edits that resolve all of them at once.
func Run(facts Facts) ([]Finding, []compose.Fix) {
	r := &review{Facts: facts, fixes: slices.Clone(facts.Edits), hasPartner: map[*Service]bool{}, words: map[*Service]map[string]bool{}}
	for _, name := range slices.Sorted(maps.Keys(facts.Services)) {
		s := facts.Services[name]
		r.services, r.hosts = append(r.services, s), append(r.hosts, without(s.Hosts, r.hosts)...)
	}
	r.isForSwarm = r.isWrittenForSwarm()

	r.checkPlacement() // first, because the edits of the others must suit the hosts that it proposes
	r.checkOverlays()
	r.checkBridges()
	r.checkNames()
	r.checkLabels()
	r.checkTakenNames()
	r.checkRestarts()
	r.checkKeys()
	r.checkMisplaced()
	if r.Stack != nil {
		r.describeFailures()
		r.checkDerived()
	} else if !r.needsSwitch {
		r.allowReplacements()
	}
	return r.findings, r.fixes
}

func (r *review) report(severity Severity, subject, format string, args ...any) {
	r.findings = append(r.findings, Finding{severity, subject, fmt.Sprintf(format, args...)})
}

func (r *review) edit(fixes ...compose.Fix) { r.fixes = append(r.fixes, fixes...) }

// riskIf spares a project on one host, where a rollout does what `docker compose up` would.
func (r *review) riskIf(isNew bool) Severity {
	if isNew && len(r.hosts) > 1 {
		return Risk
	}
	return Note
}

// selected returns the services that the rollout gives containers.
func (r *review) selected() []*Service {
	return slices.DeleteFunc(slices.Clone(r.services), func(s *Service) bool { return !s.IsSelected || s.Replicas() == 0 })
}

// checkMisplaced reports the settings that were meant for heddle, and would place services elsewhere.
func (r *review) checkMisplaced() {
	severity := Note
	if r.Stack != nil {
		severity = Risk
	}
	for _, text := range r.Project.Misplaced {
		r.report(severity, "x-heddle", "%s", text)
	}
}

// allowReplacements adds the order without which the edits, or the next update, would be refused.
func (r *review) allowReplacements() {
	isChanged := map[string]bool{}
	for _, fix := range r.fixes {
		if fix.Path[0] == "services" {
			isChanged[fix.Path[1]] = true
		}
	}
	for _, s := range r.services {
		isReplaced := isChanged[s.Name] || slices.ContainsFunc(s.Parents(), func(parent *compose.Service) bool { return isChanged[parent.Name] })
		cannotOverlap := len(s.Wanted.Exclusive) > 0 || s.Wanted.OwnsData()
		if isReplaced && cannotOverlap && s.Wanted.Order != plan.StopFirst && !s.Wanted.IsJob {
			r.edit(s.Fix("deploy.update_config.order", plan.StopFirst))
		}
	}
}

// runningHosts returns the hosts that have a container of the service.
func (s *Service) runningHosts() (hosts []string) {
	for _, c := range s.Containers {
		hosts = append(hosts, c.Host)
	}
	return slices.Compact(slices.Sorted(slices.Values(hosts)))
}

// isNew reports whether the rollout creates the service's first container anywhere.
func (s *Service) isNew() bool { return len(s.Containers) == 0 && len(s.NewHosts) > 0 }

// without returns the elements of a that are not in b.
func without(a, b []string) []string {
	if slices.Equal(a, b) {
		return nil
	}
	isInB := make(map[string]bool, len(b))
	for _, name := range b {
		isInB[name] = true
	}
	return slices.DeleteFunc(slices.Clone(a), func(name string) bool { return isInB[name] })
}

func common(a, b []string) []string { return without(a, without(a, b)) }

// preferring returns the elements of a that are in b, or else all of a.
func preferring(a, b []string) []string {
	if both := common(a, b); len(both) > 0 {
		return both
	}
	return a
}
