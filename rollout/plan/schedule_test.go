package plan

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// rounds lists the tasks by the earliest round in which they can run. It omits those in a cycle.
func rounds(waits map[Task]map[Task]bool) (all []string) {
	isDone := map[Task]bool{}
	for {
		var names []string
		wasDone := maps.Clone(isDone)
		for task, earlier := range waits {
			if !wasDone[task] && !slices.ContainsFunc(slices.Collect(maps.Keys(earlier)), func(t Task) bool { return !wasDone[t] }) {
				isDone[task], names = true, append(names, task.Service+task.Host)
			}
		}
		if len(names) == 0 {
			return all
		}
		slices.Sort(names)
		all = append(all, strings.Join(names, " "))
	}
}

func TestSchedule(t *testing.T) {
	one, both := []string{"1"}, []string{"1", "2"}
	on := func(name string) map[string]bool { return map[string]bool{name: true} }
	site := []Placed{{Name: "web", Hosts: both}, {Name: "proxy", Hosts: both, DependsOn: on("web")}}

	for _, tt := range []struct {
		want       string
		hostByHost bool
		services   []Placed
	}{
		{"web1, proxy1, web2, proxy2", true, site},
		{"web1, web2, proxy1, proxy2", false, site},
		{"db2, web1, web2", false, []Placed{{Name: "db", Hosts: both[1:]}, {Name: "web", Hosts: both, DependsOn: on("db")}}},
		{"vpn1, app1, vpn2, app2", false, []Placed{{Name: "vpn", Hosts: both}, {Name: "app", Hosts: both, DependsOn: on("vpn"), Parent: "vpn"}}},
		{"web1, worker1", true, []Placed{{Name: "worker", Hosts: one, Follows: true}, {Name: "web", Hosts: one, Tests: true}}},
		{"job1, web1", true, []Placed{{Name: "job", Hosts: one, Follows: true}, {Name: "web", Hosts: one, Tests: true, DependsOn: on("job")}}},
		{"cache1 web1", true, []Placed{{Name: "cache", Hosts: one, Follows: true, Image: "redis"}, {Name: "web", Hosts: one, Tests: true}}},
		{"web1 worker1", true, []Placed{{Name: "worker", Hosts: one, Follows: true, IsNew: true}, {Name: "web", Hosts: one, Tests: true, IsNew: true}}},
	} {
		if got := strings.Join(rounds(Schedule(tt.services, tt.hostByHost)), ", "); got != tt.want {
			t.Errorf("got %q, want %q", got, tt.want)
		}
	}
}

func TestScheduleHasNoCycle(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var services []Placed
		for i := range rapid.IntRange(1, 7).Draw(t, "services") {
			s := Placed{Name: fmt.Sprint("s", i), DependsOn: map[string]bool{}, Tests: rapid.Bool().Draw(t, "check")}
			s.Follows, s.Hosts = !s.Tests, rapid.SliceOfNDistinct(rapid.SampledFrom([]string{"a", "b", "c"}), 1, 3, rapid.ID).Draw(t, "hosts")
			for _, earlier := range services {
				relation := rapid.SampledFrom([]string{"none", "dependency", "parent"}).Draw(t, "relation")
				if relation != "none" {
					s.DependsOn[earlier.Name] = true
				}
				if relation == "parent" {
					s.Parent, s.Hosts = earlier.Name, earlier.Hosts
				}
			}
			services = append(services, s)
		}

		waits := Schedule(services, false)
		if got := strings.Fields(strings.Join(rounds(waits), " ")); len(got) != len(waits) {
			t.Fatalf("only %q can run: %v", got, waits)
		}
	})
}
