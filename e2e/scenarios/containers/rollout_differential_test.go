//go:build linux

package containers

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
)

// importApps creates the images app and other, each in the versions 1, 2 and broken.
const importApps = `set -e
mkdir -p /run/app/bin && cd /run/app
cp "$(command -v busybox)" bin/ && chroot . /bin/busybox --install -s /bin
printf '#!/bin/sh\n%s\n' '[ $VERSION != broken ]' >bin/works
printf '#!/bin/sh\n%s\n' 'works && exec sleep 1000' >bin/serve
printf '#!/bin/sh\n%s\n' 'echo $1 $VERSION >>/log/lines' >bin/note
chmod +x bin/works bin/serve bin/note
for v in 1 2 broken; do
	tar -c . | pigz -0n | docker import -c "ENV VERSION=$v" -c 'CMD ["serve"]' -c 'STOPSIGNAL SIGKILL' - app:$v
	docker tag app:$v other:$v
done`

// A rollout on one host has the effect of `docker compose up -d` on another.
//
//heddle:tier ci engines
func TestRolloutEqualsCompose(t *testing.T) { compareWithCompose(t, "keys") }

//heddle:tier release engines
func TestRolloutOfApplications(t *testing.T) {
	compareWithCompose(t, "hooks", "photos", "documents", "analytics", "workflows", "social", "identity", "files", "framework", "api",
		"inventory", "tickets", "chat")
}

func compareWithCompose(t *testing.T, names ...string) {
	harness.Parallel(t)
	env := startDockerCluster(t)
	env.CreateSharedNetwork("shop")
	for _, h := range env.Workers() {
		env.Sh(h, importApps)
	}

	for _, name := range names {
		t.Run(name, func(t *testing.T) {
			env := env.Env
			env.T = t
			file, err := os.ReadFile("testdata/rollout/" + name + ".yaml")
			env.Must(err)
			ours, oracle := newRolloutProject(env, env.Host(2), name, string(file)), newRolloutProject(env, env.Host(3), name, string(file))
			for _, p := range []rolloutProject{ours, oracle} {
				p.expect(0, "echo A=1 >app.env && mkdir log && touch log/lines")
				defer p.expect(0, "V=1 docker compose --progress quiet down -v -t 0")
			}
			compareVersions(ours, oracle)
		})
	}
}

func compareVersions(ours, oracle rolloutProject) {
	const rollout, up = " heddle rollout --build", " docker compose --progress quiet up -d --build"
	deployBoth := func(version string) {
		oursBefore, oracleBefore := ours.containers(), oracle.containers()
		oracle.expect(0, version+up)
		ours.expect(0, version+rollout+" --allow-downtime")
		ours.compare(version, ours.containers().describe(oursBefore), oracle.containers().describe(oracleBefore))
		ours.compare(version+", jobs and hooks", ours.takeLog(), oracle.takeLog())
	}
	deployBoth("V=1")

	// The lines that a refusal prints are all that the file needs.
	refusal := ours.Transcript(ours.host.Name(), "cd /run/"+ours.name+" && V=broken"+rollout+" 2>&1 >/dev/null")
	if _, lines, isRefused := strings.Cut(refusal, "to the Compose file:\n"); isRefused {
		ours.override(lines)
		ours.expect(1, "V=broken"+rollout, "undo: ")
		ours.expect(0, "rm compose.override.yaml")
	}
	ours.compare("after a broken version", ours.containers().servers().describe(nil), oracle.containers().servers().describe(nil))
	ours.takeLog()

	deployBoth("V=2")
	before := ours.containers().servers()
	ours.expect(0, "V=2 docker compose --progress quiet up -d")
	ours.compare("after up -d", ours.containers().only(before).describe(before), before.describe(before))
}

func (p rolloutProject) compare(when string, got, want []string) {
	p.T.Helper()
	without := func(a, b []string) string {
		return strings.Join(slices.DeleteFunc(slices.Clone(a), func(line string) bool { return slices.Contains(b, line) }), "\n")
	}
	if !slices.Equal(got, want) {
		p.T.Errorf("%s: got %d lines, want %d; unexpected:\n%s\nmissing:\n%s", when, len(got), len(want), without(got, want), without(want, got))
	}
}

func (p rolloutProject) takeLog() []string {
	return strings.Split(p.Stdout(p.host, "cd /run/"+p.name+"/log && sort lines && : >lines"), "\n")
}

type inspectedContainer struct {
	ID    string
	State struct {
		Running   bool
		StartedAt string
	}
	Config, HostConfig map[string]any
	Mounts             []struct {
		Type, Source, Destination string
		RW                        bool
	}
	NetworkSettings struct{ Networks map[string]map[string]any }
}

type inspectedProject []inspectedContainer

func (p rolloutProject) containers() (all inspectedProject) {
	out := p.Stdout(p.host, "docker ps -aqf label=com.docker.compose.project="+p.name+" | xargs -r docker inspect")
	p.Must(json.Unmarshal([]byte(cmp.Or(out, "[]")), &all))
	return all
}

func (c inspectedContainer) service() any {
	return c.Config["Labels"].(map[string]any)["com.docker.compose.service"]
}

func (all inspectedProject) servers() inspectedProject {
	return slices.DeleteFunc(all, func(c inspectedContainer) bool { return !c.State.Running })
}

// only returns the containers of the services that others has.
func (all inspectedProject) only(others inspectedProject) inspectedProject {
	return slices.DeleteFunc(all, func(c inspectedContainer) bool {
		return !slices.ContainsFunc(others, func(o inspectedContainer) bool { return o.service() == c.service() })
	})
}

var (
	// generatedValue matches IDs, digests, the numbers of replicas and the names of hosts.
	generatedValue = regexp.MustCompile(`[0-9a-f]{12,}|-\d\b|\bn\d$`)
	// incidentalSetting matches what says only how a container came to be. Mounts and MAC addresses are compared
	// by their effect.
	incidentalSetting = regexp.MustCompile(`compose\.(replace|container-number)|^Config/MacAddress|^HostConfig/(Mounts|Binds|VolumesFrom)`)
)

// describe returns one line for each setting and mount, and says what has happened since before.
func (all inspectedProject) describe(before inspectedProject) (lines []string) {
	for _, c := range all {
		add := func(key string, value any) {
			for _, line := range flatten(key, value) {
				if !incidentalSetting.MatchString(line) {
					lines = append(lines, fmt.Sprint(c.service(), " ", generatedValue.ReplaceAllString(line, "#")))
				}
			}
		}
		add("Config", c.Config)
		add("HostConfig", c.HostConfig)
		for name, n := range c.NetworkSettings.Networks {
			add("Networks/"+name, []any{n["Aliases"], n["DriverOpts"], n["IPAMConfig"], n["MacAddress"] == "02:00:00:00:00:09"})
		}
		for _, m := range c.Mounts {
			add("mount", m)
			add("keeps "+m.Destination, slices.ContainsFunc(before, func(old inspectedContainer) bool { return slices.Contains(old.Mounts, m) }))
		}

		i := slices.IndexFunc(before, func(old inspectedContainer) bool { return old.ID == c.ID })
		add("running", c.State.Running)
		add("new", i < 0)
		add("restarted", i >= 0 && before[i].State.StartedAt != c.State.StartedAt)
	}
	slices.Sort(lines)
	return lines
}

// flatten splits a value into lines, because the order in Compose's lists is random. It omits false.
func flatten(key string, value any) (lines []string) {
	switch value := value.(type) {
	case nil:
	case map[string]any:
		for name, v := range value {
			lines = append(lines, flatten(key+"/"+name, v)...)
		}
		if strings.Contains(key, "ExposedPorts/") { // a member of a set
			lines = append(lines, key)
		}
	case []any:
		for _, v := range value {
			lines = append(lines, flatten(key, v)...)
		}
	default:
		for part := range strings.SplitSeq(fmt.Sprint(value), ",") {
			if value != false {
				lines = append(lines, key+"="+part)
			}
		}
	}
	return lines
}
