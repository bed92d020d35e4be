//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// doctorScenario is a fault that heddle doctor must diagnose and fix.
type doctorScenario struct {
	name  string
	at    *lab.Host     // host that shows the symptom and runs doctor
	works string        // command there that fails only with the fault; empty if there is no symptom yet
	on    *lab.Host     // host on which the fault is injected
	make  string        // command that injects it
	begin func(w world) // runs before make, or instead of it
	says  string        // expected substring of the finding
	trace string        // arguments for heddle trace; empty if no packets are lost
	lost  string        // expected substring of the trace
	fill  string        // WORD=TEXT: value for a placeholder in the suggested command
	end   string        // cleanup command for what the fix does not undo
	after func(w world) // runs after end
	heals string        // kind of object that doctor counts as repaired, if heddle fixes the fault automatically
}

// Faults are injected one at a time into a healthy cluster. Doctor must report each one. After its
// suggested command has run on the hosts that it names, the symptom and all findings must be gone.
// If packets are lost, trace must report the stage that drops them.
func TestDoctorFixesInjectedFaults(t *testing.T) {
	w, all := doctorScenarios(t)
	diagnosed, fixed := 0, 0
	for _, f := range all {
		t.Run(f.name, func(t *testing.T) {
			w := w
			w.t = t
			n, m := w.runDoctorScenario(f)
			if n {
				diagnosed++
			}
			if m {
				fixed++
			}
		})
	}
	measured(t, fmt.Sprintf("%d of %d diagnosed, %d fixed by the suggested command", diagnosed, len(all), fixed))
}

// runDoctorScenario injects a fault and reports whether doctor diagnosed it and whether the
// suggested command fixed it.
func (w world) runDoctorScenario(f doctorScenario) (diagnosed, fixed bool) {
	if f.on == nil {
		f.on = f.at
	}
	works := func(when string, want bool, within time.Duration) bool {
		if f.works == "" {
			return true
		}
		err := eventually(w.t.Context(), within, func(ctx context.Context) error {
			if err := f.at.Run(ctx, "sh", "-c", f.works); (err == nil) != want {
				return fmt.Errorf("`%s`: %v", f.works, err)
			}
			return nil
		})
		if err != nil {
			w.t.Errorf("%s: %v", when, err)
		}
		return err == nil
	}
	if !works("without the fault", true, 10*time.Second) {
		return false, false
	}
	before := w.examine(f.at).Repaired[f.heals]
	if f.begin != nil {
		f.begin(w)
	}
	if f.make != "" {
		w.sh(f.on, f.make)
	}
	end := sync.OnceFunc(func() {
		if f.end != "" {
			if err := f.on.Run(context.Background(), "sh", "-c", f.end); err != nil {
				w.t.Error(err)
			}
		}
		if f.after != nil {
			f.after(w)
		}
	})
	defer end()
	if f.heals == "" {
		works("with the fault", false, 20*time.Second)
	}
	var found cluster.Finding
	err := eventually(w.t.Context(), 20*time.Second, func(context.Context) (err error) {
		found, err = f.findIn(w.examine(f.at), before)
		return err
	})
	if err != nil {
		w.t.Error(err)
		return false, false
	}
	w.t.Logf("%s: %s → %s", found.Verdict, found.Found, found.Mend)
	if f.trace != "" {
		w.traced(f)
	}
	if f.heals == "" {
		w.follow(f.at, found, f.fill)
	}
	if !works("after the suggested fix", true, 90*time.Second) { // hosts cache a wrong neighbor for a minute
		return true, false
	}
	end()
	for _, h := range w.Managers() {
		w.inOrderWithin(time.Minute, h, "after "+f.name) // allow for neighbor expiry and a leader election
	}
	return true, !w.t.Failed()
}

// traced fails the test unless heddle trace reports the stage that has the fault.
func (w world) traced(f doctorScenario) {
	w.t.Helper()
	out, err := w.Do(w.t.Context(), f.at, append([]string{"trace"}, strings.Fields(f.trace)...)...)
	if err == nil || !strings.Contains(out, f.lost) {
		w.t.Errorf("output of trace %s does not contain %q: %v\n%s", f.trace, f.lost, err, out)
	}
}

// findIn returns the finding that reports the fault. before is the repair count for f.heals before
// the fault was injected.
func (f doctorScenario) findIn(d cluster.Diagnosis, before int) (found cluster.Finding, err error) {
	if f.heals != "" {
		if d.Repaired[f.heals] <= before {
			err = fmt.Errorf("the repair count for %s did not increase: %v", f.heals, d.Repaired)
		}
		return cluster.Finding{Found: "repaired: " + f.heals}, err
	}
	bad := slices.DeleteFunc(d.Findings, func(is cluster.Finding) bool { return is.Verdict == "ok" })
	i := slices.IndexFunc(bad, func(is cluster.Finding) bool { return strings.Contains(is.Found, f.says) })
	if i < 0 {
		return found, fmt.Errorf("no finding contains %q: %+v", f.says, bad)
	}
	return bad[i], nil
}

var (
	hostName   = regexp.MustCompile(`\bn[0-9]+\b`)
	macAddress = regexp.MustCompile(`\b[0-9a-f]{2}(:[0-9a-f]{2}){5}\b`)
)

// kernelWide matches global kernel limits, which all hosts of a lab share.
var kernelWide = regexp.MustCompile(`net\.netfilter\.nf_conntrack_max|net\.ipv4\.neigh\.default\.gc_thresh[23]`)

// macOf returns a host's underlay MAC address.
func (w world) macOf(h *lab.Host) string {
	w.t.Helper()
	out, err := h.Output(w.t.Context(), "cat", "/sys/class/net/eth0/address")
	if err != nil {
		w.t.Fatal(err)
	}
	return strings.TrimSpace(out)
}

// follow runs a finding's suggested command on the hosts that it names. If the suggestion is to run
// doctor on another host, it follows all suggestions made there.
func (w world) follow(h *lab.Host, f cluster.Finding, fill string) {
	w.t.Helper()
	line, note, _ := strings.Cut(f.Mend, "   # ")
	note, _, _ = strings.Cut(note, ";") // the rest is a fallback suggestion
	if word, text, is := strings.Cut(fill, "="); is {
		line = strings.ReplaceAll(line, word, text)
	}
	var on []*lab.Host
	if note == "" || strings.HasPrefix(note, "here") {
		on = append(on, h)
	}
	for _, name := range hostName.FindAllString(note, -1) {
		on = append(on, w.called(name))
	}
	if mac := macAddress.FindString(note); mac != "" {
		for _, h := range w.Hosts() {
			if w.macOf(h) == mac {
				on = append(on, h)
			}
		}
	}
	if len(on) == 0 {
		on = append(on, h)
	}
	for _, h := range on {
		w.t.Logf("%s: %s", h.Name(), line)
		if !strings.HasPrefix(line, "heddle doctor") {
			w.typed(h, line)
			continue
		}
		there := slices.DeleteFunc(w.examine(h).Findings, func(f cluster.Finding) bool {
			return f.Verdict != "problem" || f.Mend == "" || strings.HasPrefix(f.Mend, "heddle doctor")
		})
		if len(there) == 0 {
			w.t.Errorf("doctor on %s suggests no command", h.Name())
		}
		for _, f := range there {
			w.t.Logf("%s: %s → %s", h.Name(), f.Found, f.Mend)
			w.follow(h, f, fill)
		}
	}
}

// typed runs a suggested command on a host. Lab hosts have no systemd and no release files, so
// commands that need them are simulated.
func (w world) typed(h *lab.Host, line string) {
	w.t.Helper()
	switch {
	case strings.HasPrefix(line, "systemctl start heddle"):
		if err := h.StartDaemon(); err != nil {
			w.t.Error(err)
		}
	case kernelWide.MatchString(line):
		for _, key := range kernelWide.FindAllString(line, -1) {
			old, err := exec.Command("sysctl", "-n", key).Output()
			if err != nil {
				w.t.Fatal(err)
			}
			w.t.Cleanup(func() { _ = exec.Command("sysctl", "-qw", key+"="+strings.TrimSpace(string(old))).Run() })
		}
		if out, err := exec.Command("sh", "-c", line).CombinedOutput(); err != nil {
			w.t.Errorf("%s: %v: %s", line, err, out)
		}
	case line == "timedatectl set-ntp true":
		w.sh(h, "echo 0 > /run/clock")
	case line == "sudo HEDDLE_RELEASES=dist sh dist/install.sh":
		if err := errors.Join(h.StopDaemon(), func() error { h.Install(""); return h.StartDaemon() }()); err != nil {
			w.t.Error(err)
		}
	default:
		if err := h.Run(w.t.Context(), "sh", "-c", line); err != nil {
			w.t.Error(err)
		}
	}
}
