package plan

import (
	"maps"
)

// Placed is a service with the hosts on which a rollout updates it, in their order.
type Placed struct {
	Name      string
	Hosts     []string
	DependsOn map[string]bool // whether each is required
	Parent    string          // the service in whose namespace it runs

	Image   string
	Tests   bool // it gets new containers, whose health check tests the image
	Follows bool // it gets new containers, which can wait for that test
	IsNew   bool // it has no container yet
}

// Task is the update of one service on one host.
type Task struct{ Service, Host string }

// Schedule returns the tasks that each task waits for, and whether it needs them to succeed.
//
// A group of services finishes one host before it begins the next, and waits for its dependencies on all
// hosts. With hostByHost, all services are one group. Otherwise only a service and its sidecars are, because
// a sidecar is cut off until it follows.
func Schedule(services []Placed, hostByHost bool) map[Task]map[Task]bool {
	byName := map[string]Placed{}
	waits := map[Task]map[Task]bool{}
	for _, s := range services {
		byName[s.Name] = s
		for _, host := range s.Hosts {
			waits[Task{s.Name, host}] = map[Task]bool{}
		}
	}
	addWait := func(task, earlier Task, isRequired bool) {
		if waits[task] != nil && waits[earlier] != nil {
			waits[task][earlier] = isRequired
		}
	}

	needs := prerequisites(services)
	leader := groupLeaders(byName, needs)
	if hostByHost {
		for name := range leader {
			leader[name] = services[0].Name
		}
	}

	for _, s := range services {
		hosts := byName[leader[s.Name]].Hosts
		for _, other := range services {
			isRequired, isNeeded := needs[s.Name][other.Name]
			isInGroup := leader[other.Name] == leader[s.Name]
			for i, host := range hosts {
				task := Task{s.Name, host}
				if isInGroup && i > 0 {
					addWait(task, Task{other.Name, hosts[i-1]}, true)
				}
				if isNeeded && (isInGroup || other.Name == s.Parent) {
					addWait(task, Task{other.Name, host}, isRequired)
				} else if isNeeded {
					addWait(task, Task{other.Name, other.Hosts[len(other.Hosts)-1]}, isRequired)
				}
			}
		}
	}
	return waits
}

// graph maps a name to those that it waits for, and whether it needs them to succeed.
type graph map[string]map[string]bool

func (g graph) add(from, to string, isRequired bool) {
	if g[from] == nil {
		g[from] = map[string]bool{}
	}
	g[from][to] = isRequired
}

func (g graph) leadsTo(from, to string) bool {
	isReached := map[string]bool{}
	for queue := []string{from}; len(queue) > 0; queue = queue[1:] {
		for next := range g[queue[0]] {
			if !isReached[next] {
				isReached[next], queue = true, append(queue, next)
			}
		}
	}
	return isReached[to]
}

// prerequisites adds to depends_on that a health check tests an image first. New services start together,
// as in Compose, because a health check may need a service that depends_on does not name.
func prerequisites(services []Placed) graph {
	needs := graph{}
	for _, s := range services {
		needs[s.Name] = maps.Clone(s.DependsOn)
	}
	for _, s := range services {
		for _, tester := range services {
			shouldWait := s.Follows && tester.Tests && s.Image == tester.Image && (!s.IsNew || !tester.IsNew)
			if shouldWait && !needs.leadsTo(tester.Name, s.Name) {
				needs.add(s.Name, tester.Name, true)
			}
		}
	}
	return needs
}

// groupLeaders maps a sidecar to the owner of its namespace, unless another service must come between the
// two, and every other service to itself.
func groupLeaders(services map[string]Placed, needs graph) map[string]string {
	leader := map[string]string{}
	for name, s := range services {
		for services[s.Parent].Name != "" {
			s = services[s.Parent]
		}
		leader[name] = s.Name
	}

	groupNeeds := graph{}
	for name := range services {
		for other := range needs[name] {
			if leader[other] != leader[name] {
				groupNeeds.add(leader[name], leader[other], true)
			}
		}
	}
	for name, group := range leader {
		if groupNeeds.leadsTo(group, group) {
			leader[name] = name
		}
	}
	return leader
}
