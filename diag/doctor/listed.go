//go:build linux

package doctor

import (
	"cmp"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/diag/problems"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// These checks send no packets, so the daemon runs them for its list of problems too; see Inspect.
var (
	listedFreeSpace       = listed(problem.DiskSpace, freeSpace)
	listedParents         = listed(problem.ParentDown, parents)
	listedNeighbors       = listed(problem.TableFull, neighbors)
	listedConntrack       = listed(problem.TableFull, conntrack)
	listedLinkLocalRoutes = listed(problem.HostRoute, linkLocalRoutes)
	listedWorkloadRoutes  = listed(problem.HostRoute, workloadRoutes)
	listedEgressIPs       = listed(problem.EgressIP, egressIPs)
	listedCertificate     = listed(problem.CertificateExpiring, certificate)
)

func listed[T any](code problem.Code, check func(T) findings) func(T) findings {
	return func(data T) findings { return check(data).listedAs(code) }
}

// listedAs gives a code to the failures among f that have none.
func (f findings) listedAs(code problem.Code) findings {
	for i := range f {
		if f[i].Verdict != overlay.Good {
			f[i].Code = cmp.Or(f[i].Code, code)
		}
	}
	return f
}

// lastIs says which entry of the list has the same cause as the last finding.
func (f findings) lastIs(code problem.Code, subject problem.Subject) {
	f[len(f)-1].Code, f[len(f)-1].Subject = code, subject
}

// Inspect runs the checks that feed the node's list of problems. endpoints are the local ones.
func Inspect(n Node, endpoints []overlay.Endpoint) []problem.Problem {
	kr := kernelReader{node: n.id(), kernel: n.Kernel, desired: cmp.Or(n.Reconciler.Wanted(), &datapath.Config{})}
	wr := workloadReader{kernelReader: kr, endpoints: endpoints, zones: n.Zones, freeSubnet: n.FreeSubnet}
	h := Host{DataDir: n.DataDir}
	h.Free, h.Size, h.NoInodes = diskSpace(n.DataDir)
	out := append(listedFreeSpace(h),
		runChecks(Workloads{Networks: wr.networks(), DroppingRoutes: wr.droppingRoutes()}, subnets, listedWorkloadRoutes)...)

	var state overlay.ClusterState
	var blockedPeers []problem.Problem
	if m := n.Cluster; m != nil && n.Removed == "" {
		state = *m.ClusterState
		c := Cluster{Self: m.self().Name, Leader: state.Nodes[m.Leader].Name, Managers: m.managerNames(), Now: m.Credentials.Now(), Expires: m.expires()}
		link, _, err := n.Kernel.LinkMTU(m.DataPath)
		if err != nil {
			c.Link = Link{Addr: m.DataPath, Err: err.Error()}
		}
		c.PeerRules = m.readPeerRules(kr, link, maxInspectedPeers, nil)
		blockedPeers = peerRuleProblems(c)
		out = append(out, runChecks(c, listedCertificate, dataPathAddress)...)
	}

	k := Kernel{Usage: n.Capacity, NamespaceUsers: n.NamespaceUsers}
	if len(n.Zones) > 0 {
		k.Parents, k.EgressIPs, k.Others = kr.parents(), kr.egressIPs(state), kr.otherSoftware()
		k.ShadowedProcesses, k.TakenByProcesses, _ = kr.processesOnPorts(state) // `heddle doctor` reports a failure
	}
	out = append(out, runChecks(k, listedParents, listedNeighbors, listedConntrack, listedLinkLocalRoutes, listedEgressIPs, publishedPorts)...)
	return append(out.problems(), blockedPeers...)
}

// QuarantinedProblems is [QuarantinedFiles] for the list of problems.
func QuarantinedProblems(dataDir string) []problem.Problem {
	return findings(QuarantinedFiles(dataDir)).problems()
}

// problems converts the findings that have a code.
func (f findings) problems() (all []problem.Problem) {
	for _, finding := range f {
		kind, isListed := problems.KindOf(finding.Code)
		if !isListed {
			continue
		}

		p := problem.FromMessages(finding.Code, finding.Subject, finding.Found)[0]
		if finding.Mend != "" {
			p.Text, p.Remedy = finding.Found, "run `"+finding.Mend+"`"
		}
		if finding.Verdict == overlay.Warning && kind.Severity == problem.Outage {
			p.Severity = problem.Warning
		}
		all = append(all, p)
	}
	return all
}

// releasedCheck is the finding that doctor has always had for an entry of the list. Scripts gate on these
// names and verdicts, so new codes get none.
type releasedCheck struct {
	name    string
	verdict overlay.Verdict
	fix     string
	except  problem.SubjectKind // entries about this kind are new, or have their own check
}

var releasedChecks = map[problem.Code]releasedCheck{
	problem.EngineSync:          {name: "container engine", verdict: overlay.Problem},
	problem.StartFailed:         {name: "container engine", verdict: overlay.Problem},
	problem.IgnoredOption:       {name: "endpoint options", verdict: overlay.Warning, except: problem.KindNetwork},
	problem.FloatingIP:          {name: "floating address", verdict: overlay.Problem, fix: "heddle address ls"},
	problem.RouteBypass:         {name: "default routes", verdict: overlay.Warning},
	problem.EndpointsUnknown:    {name: "remote endpoints", verdict: overlay.Warning},
	problem.PolicyCutsOff:       {name: "network policy", verdict: overlay.Warning},
	problem.PolicyDeniesAlias:   {name: "network policy", verdict: overlay.Warning},
	problem.PolicyClosesPort:    {name: "published ports", verdict: overlay.Warning, except: problem.KindWorkload},
	problem.PortClosed:          {name: "published ports", verdict: overlay.Warning},
	problem.NodeAddress:         {name: "data-path address", verdict: overlay.Problem, except: problem.KindNode},
	problem.DuplicateIdentifier: {name: "MACs and keys", verdict: overlay.Problem},
	problem.AddressUnleased:     {name: "MACs and keys", verdict: overlay.Problem},
	problem.PolicyExcludesNode:  {name: "MACs and keys", verdict: overlay.Problem},
}

// releasedCheckOf returns the finding that an entry has, if any.
func releasedCheckOf(p problem.Problem) (check releasedCheck, exists bool) {
	check, exists = releasedChecks[p.Code]
	isExcepted := check.except != "" && check.except == p.Subject.Kind
	wasOnlyRefused := p.Code == problem.StartFailed && !p.Retried
	return check, exists && !isExcepted && !wasOnlyRefused
}

// notePrefix starts a good finding that is no result of its check.
const notePrefix = "note: "

// withListed adds the findings for the list's entries, in place of their checks' good results.
func (f findings) withListed(view problems.View) findings {
	hasFailed := map[string]bool{}
	for _, finding := range f { // several checks have this name
		hasFailed["firewall"] = hasFailed["firewall"] || finding.Code == problem.HostFirewall
	}
	for _, p := range view.Silenced { // silence is not success
		hasFailed[releasedChecks[p.Code].name] = true
	}
	for _, p := range view.Raw {
		if check, ok := releasedCheckOf(p); ok {
			f.add(check.name, check.verdict, check.fix, "%s", p)
			f.lastIs(p.Code, p.Subject)
			hasFailed[check.name] = true
		}
	}

	for i := range f {
		if !slices.ContainsFunc(view.Problems, f[i].Covers) {
			f[i].Code, f[i].Subject = "", problem.Subject{}
		}
	}
	return slices.DeleteFunc(f, func(finding overlay.Finding) bool {
		return finding.Verdict == overlay.Good && hasFailed[finding.Name] && !strings.HasPrefix(finding.Found, notePrefix)
	})
}

// addListed gives the checks what the list knows about the causes of their failures.
func (r *Readings) addListed(view problems.View) {
	r.Problems = view
	if r.Workloads != nil {
		r.Workloads.Down, r.Workloads.Silenced = subjectsOf(view.Raw, problem.ServiceDown), subjectsOf(view.Silenced, problem.ServiceDown, problem.ServiceEmpty)
	}
	for _, p := range slices.Concat(view.Raw, view.Silenced) {
		switch {
		case p.Code == problem.CannotSave && p.Subject == problem.Subject{}: // from the store, not from a task
			r.Host.DiskErr = p.String()
		case p.Code == problem.PortBlocked && r.Cluster != nil:
			r.Cluster.Blocked = append(r.Cluster.Blocked, p)
		}
	}
}

func subjectsOf(all []problem.Problem, codes ...problem.Code) map[problem.Subject]bool {
	subjects := map[problem.Subject]bool{}
	for _, p := range all {
		if slices.Contains(codes, p.Code) {
			subjects[p.Subject] = true
		}
	}
	return subjects
}
