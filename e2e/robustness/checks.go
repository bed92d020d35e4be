//go:build linux

package robustness

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/robustness/model"
)

// tracesPerCheck is the number of paths whose diagnosis is compared with their packets.
const tracesPerCheck = 8

// checkSettled makes the checks that are too slow to run continually, or that hold only in a
// healthy cluster. The monitor has just confirmed that real packets behave as expected.
func (r *run) checkSettled(expected model.Expectations) {
	r.checkMulticast()
	r.checkPolicyList()
	r.checkLimits(expected)
	r.checkDoctor()
	r.checkAmbiguousName()

	paths := slices.SortedFunc(maps.Keys(expected), func(a, b model.Path) int { return cmp.Compare(a.String(), b.String()) })
	paths = slices.DeleteFunc(paths, func(p model.Path) bool { return !r.isTraceable(p, expected[p]) })
	rand.New(rand.NewPCG(uint64(len(paths)), 0)).Shuffle(len(paths), func(i, j int) { paths[i], paths[j] = paths[j], paths[i] })
	for _, p := range paths[:min(len(paths), tracesPerCheck)] {
		r.checkTrace(p, expected[p])
		r.checkPolicyCheck(p)
	}

	r.checkTransfers(paths, expected)
	r.checkFlowLog()
}

func (r *run) manager() string { return r.state.HealthyManagers()[0] }

func (r *run) checkMulticast() {
	for _, name := range []string{model.Blue, model.Green} {
		n := r.state.Networks[name]
		if !n.Multicast {
			continue
		}
		got := r.bed.manage(r.state, "network", "inspect", name, "--format", "{{.Multicast}} {{.MulticastRate}}")
		if want := "true " + cmp.Or(n.MulticastRate, "1000"); got != want {
			r.report(settings, "multicast and its rate in %s are %q, want %q", name, got, want)
		}
	}
}

func (r *run) checkPolicyList() {
	for _, name := range []string{model.Blue, model.Green} {
		isListed := r.bed.manage(r.state, "policy", "ls", "--quiet", "--filter", "network="+name) != ""
		if policy := r.state.Networks[name].Policy; isListed != (policy != "") {
			r.report(diagnostics, "the policy of %s is %q, but `policy ls` has listed=%t", name, policy, isListed)
		}
	}
}

// checkLimits compares each endpoint's reported limit with the model, and sends through each
// limit that has a receiver. A busy machine can only make that transfer slower.
func (r *run) checkLimits(expected model.Expectations) {
	const size, atLeast = 256 << 10, 300 * time.Millisecond // half a second at model.Rate

	for _, m := range members(r.state) {
		w, isWorkload := r.state.Workloads[m.name]
		if !isWorkload {
			continue
		}
		status, err := r.bed.status(r.bed.ctx, w.Host)
		r.bed.must(err)
		isLimited := slices.ContainsFunc(status.Endpoints, func(e cluster.Endpoint) bool {
			return e.IPv4.Addr() == r.directory.addrs[m] && e.State == "ready" && e.Bandwidth.Out.Rate > 0
		})
		if want := w.Endpoints[m.network].Rate; isLimited != (want != "") {
			r.report(settings, "the limit of %s in %s should be %q, but heddle reports limited=%t", m.name, m.network, want, isLimited)
		}
		if !isLimited {
			continue
		}

		for p, e := range expected {
			if p.Route != model.Direct || p.From != m.name || p.Network != m.network || p.Port != model.TCP || e.Promise != model.Always {
				continue
			}
			t := r.directory.locate(r.state, p)
			t.payload += strings.Repeat("x", size)
			began := time.Now()
			if _, err := t.try(r.bed.ctx, settleTimeout); err != nil {
				r.report(newConnections, "%s: a transfer of %d bytes failed: %v", p, size, err)
			} else if took := time.Since(began); took < atLeast {
				r.report(settings, "%s: %d bytes took %s despite the limit of %s", p, size, took, model.Rate)
			}
			break
		}
	}
}

// checkTransfers sends merged packets over the first direct paths. The monitor's messages are too short for those.
func (r *run) checkTransfers(paths []model.Path, expected model.Expectations) {
	const size, transfers = 128 << 10, 3

	direct := slices.DeleteFunc(slices.Clone(paths), func(p model.Path) bool {
		return p.Route != model.Direct || p.Port != model.TCP || expected[p].Promise != model.Always
	})
	for _, p := range direct[:min(len(direct), transfers)] {
		t := r.directory.locate(r.state, p)
		t.payload += strings.Repeat("x", size)
		if _, err := t.try(r.bed.ctx, settleTimeout); err != nil {
			r.report(newConnections, "%s: a transfer of %d bytes failed: %v", p, size, err)
		}
	}
}

func (r *run) checkDoctor() {
	r.bed.note(r.manager(), "heddle doctor --cluster")
	err := cluster.Eventually(r.bed.ctx, settleTimeout, func(context.Context) error {
		out, _, exit := r.bed.attempt(r.manager(), "heddle", "doctor", "--cluster", "--format", "json")
		var nodes []struct {
			Name        string
			Findings    []cluster.Finding
			ProblemList []listed
		}
		if err := json.Unmarshal([]byte(out), &nodes); err != nil {
			return errors.Join(exit, err)
		}

		var problems []error
		for _, node := range nodes {
			for _, f := range node.Findings {
				if f.Verdict == "problem" && !r.isExpected(f) {
					problems = append(problems, fmt.Errorf("%s: %s: %s", node.Name, f.Name, f.Found))
				}
			}
			for _, p := range node.ProblemList {
				if r.outlastsRepair(p) {
					problems = append(problems, fmt.Errorf("%s lists %s: %s", node.Name, p.Code, p.Text))
				}
			}
		}
		return errors.Join(problems...)
	})
	if err != nil {
		r.report(diagnostics, "doctor reports problems in a healthy cluster: %v", err)
	}
}

// outlastsRepair reports whether an entry of a node's list is neither advice nor the result of a user's choice.
func (r *run) outlastsRepair(p listed) bool {
	switch p.Code {
	case "connections-failing":
		return r.blamesWorkingPaths(p)
	case "policy-closes-port", "policy-denies-masqueraded", "policy-cuts-off":
		return r.state.Networks[model.Blue].Policy == "" && r.state.Networks[model.Green].Policy == ""
	case "route-bypass":
		w := r.state.Workloads[p.Subject.Name]
		return p.Severity != "advice" && !w.BypassesEgress && w.Bridge != model.FirstBridge
	case "unknown-service":
		for network, e := range r.state.Workloads[p.Subject.Name].Endpoints {
			if e.Service != "" && !slices.Contains(r.state.Services[e.Service].Networks, network) {
				return false
			}
		}
	case "namespace-lost":
		return !r.state.Workloads[p.Subject.Name].Rebooted
	case "invalid-label": // see changeLabels
		return !strings.Contains(p.Text, "heddle.required of network "+model.Green)
	case "disk-space":
		return !smallDisk.MatchString(p.Text)
	}
	return p.Severity != "advice" && !r.isExpected(cluster.Finding{Found: p.Text + "; " + p.Remedy})
}

// isExpected reports whether a finding is true: the user has left a container unhealthy or
// stranded, or a service without backends.
func (r *run) isExpected(f cluster.Finding) bool {
	if f.Name == "disk" && smallDisk.MatchString(f.Found) {
		return true
	}

	for name, w := range r.state.Workloads {
		isUnhealthy := w.Health == model.Failing && strings.Contains(f.Found, "container "+name+" fails its health check")
		isStranded := w.Stranded && strings.Contains(f.Found, name) && strings.Contains(f.Found, "availability is drain")
		if isUnhealthy || isStranded {
			return true
		}
	}

	for name, s := range r.state.Services {
		for _, network := range s.Networks {
			isAbout := strings.Contains(f.Found, name) && strings.Contains(f.Found, network)
			if isAbout && !slices.ContainsFunc(r.state.Backends(name, network), r.state.InService) {
				return true
			}
		}
	}
	return false
}

// isTraceable reports whether trace supports a path, and its packets have only one outcome.
func (r *run) isTraceable(p model.Path, e model.Expectation) bool {
	isCertain := e.Promise == model.Always || len(e.Allowed) == 0 && p.Route != model.VirtualIP
	hasDevice := r.state.Workloads[p.From].Kind == model.Device || r.state.Workloads[p.To].Kind == model.Device
	hasVM := r.state.Workloads[p.From].Kind == model.VM || r.state.Workloads[p.To].Kind == model.VM
	return isCertain && !hasDevice && !hasVM && (p.Route == model.Direct || p.Route == model.VirtualIP)
}

// nameOf returns the name that a user would type for a workload or a service.
func (r *run) nameOf(name string) string {
	if w := r.state.Workloads[name]; w.Kind == model.Replica {
		return w.Host + "/" + replicaName
	}
	return name
}

// checkExitCode runs a diagnostic command that must exit with 0 if works is true, and else with 1.
func (r *run) checkExitCode(works bool, args ...string) {
	args = append([]string{"heddle"}, args...)
	r.bed.note(r.manager(), "%s", quote(args))
	stdout, stderr, err := r.bed.attempt(r.manager(), args...)

	exit, _ := errors.AsType[*lab.ExitError](err)
	if works && err != nil || !works && (exit == nil || exit.Code != 1) {
		r.report(diagnostics, "%s: want success=%t, got:\n%s\n%s", quote(args), works, stdout, stderr)
	}
}

func (r *run) checkTrace(p model.Path, e model.Expectation) {
	r.checkExitCode(e.Promise == model.Always, "trace", r.nameOf(p.From), r.nameOf(p.To), "--network", p.Network, "--port", string(p.Port))
}

func (r *run) checkPolicyCheck(p model.Path) {
	if p.Route == model.Direct && r.state.Networks[p.Network].Policy != "" {
		r.checkExitCode(r.state.HasRule(p), "policy", "check", r.nameOf(p.From), r.nameOf(p.To)+":"+string(p.Port), "--network", p.Network)
	}
}

// checkAmbiguousName requires trace to refuse a destination that is the name of both replicas.
func (r *run) checkAmbiguousName() {
	running := r.state.Running()
	first, second := model.ReplicaOn(model.DockerNodes[0]), model.ReplicaOn(model.DockerNodes[1])
	if !slices.Contains(running, first) || !slices.Contains(running, second) {
		return
	}
	from := r.directory.addrs[member{second, model.Shop}].String()
	if _, stderr, err := r.bed.attempt(r.manager(), "heddle", "trace", from, replicaName); err == nil || !strings.Contains(stderr, r.nameOf(first)) {
		r.report(diagnostics, "heddle trace %s %s does not name the candidates: %s", from, replicaName, stderr)
	}
}

// checkFlowLog requires that the flow log has only the workloads' traffic, and none of the probes
// that doctor and trace have just sent.
func (r *run) checkFlowLog() {
	for name, n := range r.state.Networks {
		if n.Policy == "" || !r.state.Exists(name) {
			continue
		}
		for line := range strings.Lines(r.bed.manage(r.state, "flows", name, "--since", "1h")) {
			words := strings.Fields(line)
			if slices.ContainsFunc([]string{"9/tcp", "9/udp", "icmp"}, func(port string) bool { return slices.Contains(words, port) }) {
				r.report(diagnostics, "the flow log of %s has a probe: %s", name, strings.Join(words, " "))
				break
			}
		}
	}
}
