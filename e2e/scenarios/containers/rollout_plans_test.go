//go:build linux

package containers

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/e2e/harness"
)

// correctedPlans names the wrong results of the latest release, by sample and situation. Empty it after a release.
var correctedPlans = map[string]string{}

// Whatever the latest release plans with --strict, this build plans too. `make compat` runs this test.
//
//heddle:tier release
func TestPlansMatchRelease(t *testing.T) {
	differences := comparePlans(t, harness.Release(t), "heddle", readSamples(t))
	for _, name := range slices.Sorted(maps.Keys(differences)) {
		if correctedPlans[name] == "" {
			t.Errorf("%s: %s", name, differences[name])
		}
	}
	for name := range correctedPlans {
		if differences[name] == "" {
			t.Errorf("%s: the plans are equal; remove it from correctedPlans", name)
		}
	}
}

// The comparison finds a client that would replace containers which the other one keeps.
//
//heddle:tier release
func TestPlanComparisonFindsBreaks(t *testing.T) {
	samples := slices.DeleteFunc(readSamples(t), func(s sample) bool { return s.name != "anchor" })
	got, want := comparePlans(t, "heddle", "V=3 heddle", samples), []string{"anchor: second host", "anchor: unchanged"}
	if !slices.Equal(slices.Sorted(maps.Keys(got)), want) {
		t.Errorf("got the differences %q, want %q", got, want)
	}
}

// sample is a section of samples.txt, which describes its format.
type sample struct {
	name     string
	tags     []string
	settings [][2]string // paths and values
	commands []string
}

func readSamples(t *testing.T) (samples []sample) {
	text, err := os.ReadFile("../../../rollout/review/testdata/samples.txt")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.SplitSeq(string(text), "\n") {
		switch first, rest, _ := strings.Cut(line, " "); first {
		case "", "#":
		case "==":
			words := strings.Fields(rest)
			samples = append(samples, sample{name: words[0], tags: words[1:]})
		case "$":
			samples[len(samples)-1].commands = append(samples[len(samples)-1].commands, rest)
		default:
			samples[len(samples)-1].settings = append(samples[len(samples)-1].settings, [2]string{strings.TrimSuffix(first, ":"), rest})
		}
	}
	return samples
}

// file returns the sample's Compose file for some hosts.
func (s sample) file(hosts string) string {
	values := map[string]string{"name": s.name}
	if !slices.Contains(s.tags, "flag") {
		values["x-heddle"] = "{hosts: [" + hosts + "]}"
	}
	for _, setting := range s.settings {
		if path := strings.Split(setting[0], "."); path[0] == "services" {
			for key, value := range map[string]string{
				"image": "app:1", "restart": "always", "environment": `{V: "${V:-1}"}`, "deploy.update_config.monitor": "0s",
			} {
				values["services."+path[1]+"."+key] = value
			}
		}
	}
	for _, setting := range s.settings {
		values[setting[0]] = setting[1]
	}

	// In reverse order, an extension's anchor precedes its aliases.
	var file strings.Builder
	isWritten := map[string]bool{}
	for _, path := range slices.Backward(slices.Sorted(maps.Keys(values))) {
		keys := strings.Split(path, ".")
		for depth, key := range keys {
			if prefix := strings.Join(keys[:depth+1], "."); !isWritten[prefix] {
				isWritten[prefix] = true
				fmt.Fprintf(&file, "%s%s: %s\n", strings.Repeat("  ", depth), key, values[prefix])
			}
		}
	}
	return file.String()
}

// situations are planned in order. The older client first deploys the file to runsOn, if that is set.
var situations = []struct{ name, runsOn, hosts, variables string }{
	{name: "new on one host", hosts: "n2"},
	{name: "new on two hosts", hosts: "n2,n3"},
	{name: "unchanged", runsOn: "n2", hosts: "n2"},
	{name: "update on one host", hosts: "n2", variables: "V=2"},
	{name: "second host", hosts: "n2,n3"},
	{name: "update on two hosts", runsOn: "n2,n3", hosts: "n2,n3", variables: "V=2"},
}

// comparePlans describes where the newer client does not plan what the older one does, by sample and situation.
func comparePlans(t *testing.T, older, newer string, samples []sample) map[string]string {
	harness.Parallel(t)
	env := startDockerCluster(t)
	useNewerCompose(env.Env, env.Host(1))
	env.CreateSharedNetwork("shop")
	env.AllowSSH(env.Host(1), env.Workers()...)
	for _, h := range env.Workers() {
		env.Sh(h, importApps)
	}

	var mu sync.Mutex
	differences := map[string]string{}
	var group errgroup.Group
	group.SetLimit(3)
	for _, s := range samples {
		p := newRolloutProject(env.Env, env.Host(1), s.name, "")
		group.Go(func() error {
			found := s.compare(p, older, newer)
			mu.Lock()
			defer mu.Unlock()
			maps.Copy(differences, found)
			return nil
		})
	}
	env.Must(group.Wait())
	return differences
}

var plannedStep = regexp.MustCompile(`(?m)^(.*: would .*|.*: unchanged|heddle: plan: .*: send .*)$`)

func (s sample) compare(p rolloutProject, older, newer string) map[string]string {
	run := func(script string, args ...string) (output string, ok bool) {
		command := append([]string{"sh", "-c", "cd /run/" + s.name + " && exec 2>&1 && " + script, "sh"}, args...)
		output, err := p.host.Output(p.T.Context(), command...)
		return output, err == nil
	}
	rollOut := func(client, hosts, flags string) (output string, ok bool) {
		if slices.Contains(s.tags, "flag") {
			flags += " --hosts " + hosts
		}
		return run(`printf %s "$1" >compose.yaml && `+client+" rollout "+flags, s.file(hosts))
	}
	for _, command := range s.commands {
		if output, ok := run(command); !ok {
			p.T.Errorf("%s: %s failed:\n%s", s.name, command, output)
		}
	}

	differences := map[string]string{}
	for _, situation := range situations {
		if situation.runsOn != "" {
			if slices.Contains(s.tags, "new") {
				break
			}
			if output, ok := rollOut(older, situation.runsOn, "--allow-downtime"); !ok {
				s.checkRefusal(p.T, "deployment to "+situation.runsOn, output)
				break
			}
		}

		want, isAccepted := rollOut(situation.variables+" "+older, situation.hosts, "--dry-run --strict")
		if !isAccepted {
			s.checkRefusal(p.T, situation.name, want)
			continue
		}
		got, isAccepted := rollOut(situation.variables+" "+newer, situation.hosts, "--dry-run --strict")
		steps := plannedStep.FindAllString(want, -1)
		p.T.Logf("%s: %s: compared %d steps", s.name, situation.name, len(steps))
		if !isAccepted || len(steps) == 0 || !slices.Equal(steps, plannedStep.FindAllString(got, -1)) {
			differences[s.name+": "+situation.name] = fmt.Sprintf("got\n%s\nwant\n%s\nfor\n%s", got, want, s.file(situation.hosts))
		}
	}
	return differences
}

// checkRefusal keeps a broken sample or connection from passing as a file that the older client refuses.
func (s sample) checkRefusal(t *testing.T, situation, output string) {
	isBroken := !strings.Contains(output, "no container was changed") || strings.Contains(output, "failed")
	if isBroken != slices.Contains(s.tags, "invalid") {
		t.Errorf("%s: %s: the older client fails; correct the sample or its tags:\n%s", s.name, situation, output)
	}
	t.Logf("%s: %s: the older client refuses it", s.name, situation)
}
