package stack

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// This file tells the parts of a service that came from the file from those that were set manually.

// rowKey is a name in a network.
type rowKey struct{ network, name string }

func (k rowKey) String() string { return k.network + "/" + k.name }

// row is a heddle service in one network. Its ServiceRequest has only the aliases and ports that were set manually.
type row struct {
	overlay.ServiceRequest
	service string // in Compose

	aliases    map[string]bool
	ports      portMap
	previous   map[overlay.ProtoPort]uint16 // the targets that an unfinished update has replaced
	nodes      string                       // the digest of IngressNodes when a rollout last set them
	isSilenced bool
}

type rows map[rowKey]*row

func (r *row) key() rowKey { return rowKey{r.Network, r.Name} }

func (all rows) sorted() []*row {
	return slices.SortedFunc(maps.Values(all), func(a, b *row) int { return cmp.Or(cmp.Compare(a.Network, b.Network), cmp.Compare(a.Name, b.Name)) })
}

// portMap has single ports by their host port. One may be published on several addresses.
type portMap map[overlay.ProtoPort][]overlay.Publish

func byHostPort(ports []overlay.Publish) portMap {
	m := portMap{}
	for _, p := range ports {
		for i := range p.Size() {
			single := p.Part(i, 1)
			if key := (overlay.ProtoPort{Proto: p.Proto, Port: single.Port}); !slices.Contains(m[key], single) {
				m[key] = append(m[key], single)
			}
		}
	}
	return m
}

func (m portMap) ranges() []overlay.Publish {
	return overlay.Ranges(slices.SortedFunc(slices.Values(slices.Concat(slices.Collect(maps.Values(m))...)), func(a, b overlay.Publish) int {
		return cmp.Or(cmp.Compare(a.Proto, b.Proto), cmp.Compare(a.Mode, b.Mode), a.Addr.Compare(b.Addr), cmp.Compare(a.Port, b.Port))
	}))
}

// The words of overlay.LabelDerived, other than aliases and ports such as 80-89/tcp.
const (
	nodesWord    = "nodes="
	silenceWord  = "silence="
	previousWord = "was=%d,%d,%d,%s" // a host port, its target, their number and the protocol
)

// silenced are the problems of a service whose containers may exit for good.
const silenced = string(problem.ServiceDown) + "," + string(problem.ServiceEmpty)

func derivedLabel(part int) string {
	if part == 1 {
		return overlay.LabelDerived
	}
	return fmt.Sprintf("%s.%d", overlay.LabelDerived, part)
}

func parseRow(service string, s overlay.ServiceRequest) *row {
	r := &row{ServiceRequest: s, service: service, aliases: map[string]bool{}, ports: portMap{}, previous: map[overlay.ProtoPort]uint16{}}
	r.Labels = map[string]string{}
	maps.Copy(r.Labels, s.Labels)
	var words []string
	for part := 1; hasKey(r.Labels, derivedLabel(part)); part++ {
		words = append(words, strings.Fields(r.Labels[derivedLabel(part)])...)
		delete(r.Labels, derivedLabel(part))
	}

	derivedPorts := map[string]overlay.PortList{}
	for _, word := range words {
		span, proto, isPort := strings.Cut(word, "/")
		var was overlay.Publish
		_, err := fmt.Sscanf(word, previousWord, &was.Port, &was.Target, &was.Count, &was.Proto)
		switch {
		case err == nil:
			for port, entries := range byHostPort([]overlay.Publish{was}) {
				r.previous[port] = entries[0].Target
			}
		case isPort:
			list, _ := overlay.ParsePortList("", span) // an edited label leaves the port to the user
			derivedPorts[proto] = derivedPorts[proto].With(list...)
		case strings.HasPrefix(word, nodesWord):
			r.nodes = word
		case word == silenceWord:
			r.isSilenced = true
		case slices.Contains(s.Aliases, word):
			r.aliases[word] = true
		}
	}

	manual := byHostPort(s.Publish)
	for port, entries := range manual {
		if derivedPorts[port.Proto].Has(overlay.PortSpan{First: port.Port, Last: port.Port}) {
			r.ports[port] = entries
			delete(manual, port)
		}
	}
	r.Publish = manual.ranges()
	r.Aliases = slices.DeleteFunc(slices.Clone(s.Aliases), func(alias string) bool { return r.aliases[alias] })
	return r
}

// request returns the whole service, with the labels from which parseRow divides it again.
func (r *row) request() overlay.ServiceRequest {
	s, words := r.ServiceRequest, slices.Sorted(maps.Keys(r.aliases))
	s.Aliases = slices.Sorted(slices.Values(slices.Concat(r.Aliases, words)))
	s.Publish = byHostPort(slices.Concat(r.Publish, r.ports.ranges())).ranges()

	for _, p := range r.ports.ranges() {
		words = append(words, overlay.PortRange(p.Port, p.Size())+"/"+p.Proto)
	}
	previous := portMap{}
	for port, target := range r.previous {
		previous[port] = []overlay.Publish{{Proto: port.Proto, Port: port.Port, Target: target}}
	}
	for _, p := range previous.ranges() {
		words = append(words, fmt.Sprintf(previousWord, p.Port, p.Target, p.Count, p.Proto))
	}
	if r.nodes != "" {
		words = append(words, r.nodes)
	}
	if r.isSilenced {
		words = append(words, silenceWord)
	}

	s.Labels = maps.Clone(r.Labels)
	part := 1
	s.Labels[derivedLabel(part)] = ""
	for _, word := range words {
		if overlay.ValidateLabel(overlay.LabelDerived, s.Labels[derivedLabel(part)]+" "+word) != nil {
			part++
		}
		s.Labels[derivedLabel(part)] = strings.TrimSpace(s.Labels[derivedLabel(part)] + " " + word)
	}
	return s
}

// digestOf stands for a list that may be too long for labels.
func digestOf(nodes []string) string {
	return fmt.Sprintf("%s%.4x", nodesWord, sha256.Sum256([]byte(strings.Join(nodes, " "))))
}

func (r *row) hasOwnNodes() bool {
	return r.nodes != digestOf(r.IngressNodes) && (r.nodes != "" || len(r.IngressNodes) > 0)
}

// rowUpdate brings a row as close to the file as its stage allows.
type rowUpdate struct {
	*row
	Progress
	want  want
	all   []*row
	wants map[*row]want
}

// holdBack wants the mode and the ports that the old containers need, which also undoes a failed update.
func (u *rowUpdate) holdBack(initial *row) {
	if u.want.mode != initial.Mode {
		u.want.mode, u.want.aliases = initial.Mode, slices.Collect(maps.Keys(initial.aliases))
	}
	u.want.ports = maps.Clone(u.want.ports)
	for port := range u.want.ports {
		if hasKey(initial.ports, port) {
			u.want.ports[port] = initial.settled(port)
		}
	}
}

// settled returns a port as it was before any unfinished update.
func (r *row) settled(port overlay.ProtoPort) []overlay.Publish {
	entries := slices.Clone(r.ports[port])
	for i := range entries {
		entries[i].Target = cmp.Or(r.previous[port], entries[i].Target)
	}
	return entries
}

// withhold closes the ports that would expose old containers, which may lack the password that came with them.
func (u *rowUpdate) withhold(earlier portMap) {
	isNew := func(port overlay.ProtoPort, _ []overlay.Publish) bool { return !hasKey(earlier, port) }
	u.want.ports = maps.Clone(u.want.ports)
	maps.DeleteFunc(u.want.ports, isNew)
	maps.DeleteFunc(u.ports, isNew)
}

// inherit keeps the manual restrictions of ports that come from another row.
func (u *rowUpdate) inherit(from *row) {
	isSibling := from.service == u.service
	if isSibling && u.Policy.IsZero() {
		u.Policy = from.Policy
	}
	if len(u.Policy.AllowFrom) == 0 {
		u.Policy.AllowFrom = from.Policy.AllowFrom
	}
	if len(u.ports) == 0 && (isSibling || from.hasOwnNodes()) {
		u.IngressNodes, u.nodes = from.IngressNodes, from.nodes
	}
}

func (u *rowUpdate) setMode() {
	if u.Mode != u.want.mode {
		u.Mode, u.VIPs = u.want.mode, nil
		clear(u.aliases)
	}
}

// formerHolder returns another service of the project that has something, and no longer wants it.
func (u *rowUpdate) formerHolder(has func(*row) bool, wants func(want) bool) *row {
	if i := slices.IndexFunc(u.all, func(r *row) bool { return r != u.row && has(r) && !wants(u.wants[r]) }); i >= 0 {
		return u.all[i]
	}
	return nil
}

func (u *rowUpdate) setAliases(taken map[rowKey]bool) {
	for _, alias := range u.want.aliases {
		holder := u.formerHolder(func(r *row) bool { return r.Network == u.Network && r.aliases[alias] }, func(want) bool { return false })
		if taken[rowKey{u.Network, alias}] || holder != nil && u.Stage < Serving {
			continue
		}
		if u.aliases[alias] = true; holder != nil {
			delete(holder.aliases, alias)
		}
	}
	if u.Stage == Done {
		maps.DeleteFunc(u.aliases, func(alias string, _ bool) bool { return !slices.Contains(u.want.aliases, alias) })
	}
}

func (u *rowUpdate) setPorts() {
	isPredecessor := func(r *row) bool { return r.service == u.service && len(r.ports) > 0 }
	if i := slices.IndexFunc(u.all, isPredecessor); i >= 0 && len(u.ports) == 0 && len(u.want.ports) > 0 {
		u.inherit(u.all[i])
	}

	manual, previous := byHostPort(u.Publish), map[overlay.ProtoPort]uint16{}
	for port, entries := range u.want.ports {
		holder := u.formerHolder(func(r *row) bool { return hasKey(r.ports, port) }, func(w want) bool { return hasKey(w.ports, port) })
		isLocal := slices.ContainsFunc(entries, func(p overlay.Publish) bool { return p.Mode == overlay.PublishLocal })
		// Without a list, an ingress port would open on every node.
		isOpen := hasKey(u.ports, port) && (isLocal || len(u.IngressNodes) > 0)
		isHeld := !isOpen && (len(u.Nodes) == 0 || isLocal && u.HoldsPorts)
		if isHeld || holder != nil && u.Stage < Serving {
			continue
		}

		if holder != nil {
			u.inherit(holder)
			delete(holder.ports, port)
		}
		if old := u.settled(port); u.Stage == Begun && len(old) > 0 && old[0].Target != entries[0].Target {
			previous[port] = old[0].Target
		}
		u.ports[port] = entries
		delete(manual, port)
	}
	u.previous = previous
	if u.Publish = manual.ranges(); u.Stage == Done {
		maps.DeleteFunc(u.ports, func(port overlay.ProtoPort, _ []overlay.Publish) bool { return !hasKey(u.want.ports, port) })
	}

	if (overlay.ServiceSpec{Publish: u.ports.ranges()}).Ingress() {
		u.setNodes()
	}
}

func (u *rowUpdate) setNodes() {
	if u.hasOwnNodes() {
		return
	}
	if isFirst := u.nodes == ""; isFirst && u.Policy.Affinity == "" {
		u.Policy.Prefer = cmp.Or(u.Policy.Prefer, overlay.PreferLocal)
	}

	nodes := slices.Concat(u.IngressNodes, u.Nodes)
	if u.Stage == Done && u.KnowsNodes && len(u.Nodes) > 0 {
		nodes = u.Nodes
	}
	u.IngressNodes = overlay.NodeNames(nodes)
	u.nodes = digestOf(u.IngressNodes)
}

// setSilence keeps a task that has finished from being reported as an outage.
func (u *rowUpdate) setSilence(mayFinish bool) {
	switch {
	case mayFinish && !u.isSilenced && !hasKey(u.Labels, problem.LabelSilence):
		u.isSilenced, u.Labels[problem.LabelSilence] = true, silenced
	case !mayFinish && u.isSilenced:
		if u.isSilenced = false; u.Labels[problem.LabelSilence] == silenced {
			delete(u.Labels, problem.LabelSilence)
		}
	}
}
