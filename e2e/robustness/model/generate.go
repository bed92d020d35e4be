package model

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
)

// eventsPerRun is the number of random events after the set-up. Many short runs cover more
// combinations of features than a few long ones.
const eventsPerRun = 30

// Rate is the outbound limit of every limited workload.
const Rate = "4mbit"

// Subnets has the first two bytes of each network's addresses. The third numbers its /24 subnets.
var Subnets = map[string]string{Blue: "10.70", Green: "10.71", Shop: "10.72"}

// Generate returns the plan of a seed. It sets up an application, upgrades the cluster if it is
// old, draws events, and ends with a check of the repaired cluster.
func Generate(seed uint64) Plan {
	r := rand.New(rand.NewPCG(seed, 0))
	features := drawFeatures(r)
	g := generator{r: r, plan: Plan{Features: features}, cluster: New(features)}

	g.try("service-create", "attach", "attach", "docker-run", "attach-netns", "attach-tap", "device-add", "egress-create")
	for _, name := range []string{"service-allow", "policy-apply", "backup"} {
		if r.IntN(3) > 0 { // otherwise it comes later, if at all
			g.try(name)
		}
	}
	for range Nodes {
		g.try("upgrade")
	}

	for goal := len(g.plan.Steps) + eventsPerRun; len(g.plan.Steps) < goal; {
		if !g.followUp() {
			g.try(g.drawEvent())
		}
	}

	g.try("free-disk", "repair", "activate")
	if seed%5 == 0 { // a host with its own clock is slow for the whole run
		g.addWrongClock()
	}
	g.try("check")
	return g.plan
}

type generator struct {
	r       *rand.Rand
	plan    Plan
	cluster *Cluster // after the plan's steps
}

// attempts is how often random arguments are drawn before an event counts as impossible.
const attempts = 40

// try adds each of the events that is possible.
func (g *generator) try(names ...string) {
	for _, name := range names {
		g.add(name, Step{})
	}
}

// followUp often continues with an event that users tend to do after the last one.
func (g *generator) followUp() bool {
	last := g.plan.Steps[len(g.plan.Steps)-1]
	e, _ := eventNamed(last.Event)
	if len(e.then) == 0 || g.r.IntN(100) >= 60 {
		return false
	}
	switch last.Event {
	case "compose-up":
		last.Network = Shop
	case "health": // a deployment continues with any container
		last.Name = ""
	}
	next := pick(g.r, e.then...)
	return g.add(next, last) || g.add(next, Step{Name: last.Name, Options: last.Options})
}

func (g *generator) drawEvent() string {
	total := 0
	for _, e := range events {
		total += e.weight
	}
	n := g.r.IntN(total)
	i := slices.IndexFunc(events, func(e event) bool {
		n -= e.weight
		return n < 0
	})
	return events[i].name
}

// add appends an event if it finds allowed arguments. It uses the objects that like names.
func (g *generator) add(name string, like Step) bool {
	e, _ := eventNamed(name)
	if !g.cluster.isTimeFor(e) {
		return false
	}

	for range attempts {
		if s := g.drawStep(e, like); g.cluster.Allows(s) {
			g.plan.Steps = append(g.plan.Steps, s)
			_, g.cluster = g.cluster.Apply(s)
			return true
		}
	}
	return false
}

func (g *generator) drawStep(e event, like Step) Step {
	either := func(given string, choices ...string) string {
		if given != "" {
			return given
		}
		return pick(g.r, choices...)
	}
	number := len(g.plan.Steps) + 1 // makes names, ports and addresses unique

	s := Step{
		Event:   e.name,
		Name:    either(like.Name, slices.Sorted(maps.Keys(g.cluster.Workloads))...),
		Host:    either(like.Host, Nodes...),
		Network: either(like.Network, Blue, Blue, Blue, Green, Green, Shop),
	}
	// Traffic needs company, so workloads favour the network of the others, and their service.
	if other := g.cluster.Workloads[pick(g.r, g.cluster.Running()...)]; like.Network == "" && g.r.IntN(3) > 0 {
		s.Network = either(pick(g.r, other.Networks()...), s.Network)
	}
	s.Service = either(like.Service, "", "api", "api", "api", "store", "store")
	s.Tag = pick(g.r, append([]string{""}, tags...)...)
	if g.cluster.Features.Has(Limits) {
		s.Rate = pick(g.r, "", Rate)
	}
	if g.cluster.Features.Has(Ingress) {
		s.Port = pick(g.r, "", "", fmt.Sprint(9000+number))
	}
	if g.cluster.Networks[s.Network].SecondSubnet {
		s.IP = pick(g.r, "", fmt.Sprintf("%s.1.%d", Subnets[s.Network], 100+number))
	}

	for _, f := range s.fields() {
		if !slices.Contains(e.takes, f.key) {
			*f.value = ""
		}
	}
	if slices.Contains(e.takes, "new") {
		s.Name = fmt.Sprint("w", number)
	}
	if e.value != nil {
		s.Value = e.value(g.r)
	}
	return s
}
