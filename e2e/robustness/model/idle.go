package model

import "slices"

// Exit is the way in which the socket at one end of a connection goes.
type Exit int

const (
	Stays      Exit = iota
	Closes          // before the event, as a process that stops does
	ClosesLate      // after the event has removed its interface, so that the FIN is lost
	Vanishes        // without a packet
)

// End is the client or the server of a connection.
type End struct {
	Name string
	Exit Exit

	node       string // its host, or the node whose port an external client uses
	isGuest    bool   // a VM or a device, whose sockets no daemon can see
	isDetached bool   // it has left the connection's network
}

// Fate is what a blocked read at one end of a connection must do.
type Fate int

const (
	MayEnd Fate = iota
	MustSurvive
	MustEnd
)

// IdleConnection is a TCP connection whose ends only read. Unlike a path, it has a history: what ends
// it can happen several steps before its nodes have the proof.
type IdleConnection struct {
	Path Path
	Ends [2]End // the client and the server
	// Abandoned is set once nothing more is promised about either end.
	Abandoned bool

	service        string // whose virtual IP or port it uses, if any
	network        string // "" behind a workload's own port
	isUntranslated bool
	wasBlocked     bool // by a policy or an allowlist
	mayBeReused    bool // the address of a detached end
}

// Connect returns a new connection on a path, in a cluster without faults.
func (c *Cluster) Connect(p Path, receiver string) IdleConnection {
	k := IdleConnection{Path: p, network: p.Network}
	if p.Route == VirtualIP {
		k.service = p.To
	}
	for name, s := range c.Services {
		if p.Route == Published && s.Port == p.HostPort {
			k.service, k.network = name, s.Networks[0]
		}
	}

	k.Ends = [2]End{{Name: p.From, node: c.Entry(p)}, {Name: receiver, node: c.Workloads[receiver].Host}}
	for i, e := range k.Ends {
		kind := c.Workloads[e.Name].Kind
		k.Ends[i].isGuest = kind == VM || kind == Device
	}
	return k
}

// IsIntact reports whether a connection is as good as a new one.
func (k IdleConnection) IsIntact() bool {
	return !k.isBroken() && !k.wasBlocked && !k.Ends[0].isDetached && !k.Ends[1].isDetached
}

func (k IdleConnection) isBroken() bool {
	return k.isUntranslated || k.Ends[0].Exit != Stays || k.Ends[1].Exit != Stays
}

// Follow returns the connection after a step, given the states before, during and after that.
func (k IdleConnection) Follow(s Step, before, during, after *Cluster) IdleConnection {
	k.wasBlocked = k.wasBlocked || before.blocks(k)
	k.mayBeReused = k.Ends[0].isDetached || k.Ends[1].isDetached

	for i, e := range k.Ends {
		w, isWorkload := before.Workloads[e.Name]
		losesHost := during.Hosts[e.node].isLost() || after.Hosts[e.node].isLost()
		switch {
		case e.Exit != Stays:
		case losesHost && (!isWorkload || w.Kind == Device): // the socket outlives its node
			k.Abandoned = true
		case !isWorkload:
		case losesHost && (s.Event != "rejoin" || s.Value != "leave"):
			k.Ends[i].Exit = Vanishes
		case s.Event == "remove" && s.Name == e.Name && w.Kind == VM: // it is switched off
			k.Ends[i].Exit = Vanishes
		case s.Event == "remove" && s.Name == e.Name && (w.Kind == Namespace || w.Kind == OwnNamespace):
			k.Ends[i].Exit = ClosesLate
		case !slices.Contains(during.Running(), e.Name) || !slices.Contains(after.Running(), e.Name):
			k.Ends[i].Exit = Closes
		case k.network != "" && !after.Workloads[e.Name].in(k.network):
			k.Ends[i].isDetached = true
		}
	}
	k.isUntranslated = k.isUntranslated || k.service != "" && (k.Ends[1].isDetached || !after.hasFrontend(k))

	if k.isBroken() {
		lacksProof := !k.isUntranslated && slices.ContainsFunc(k.Ends[:], func(e End) bool { return after.Hosts[e.node].lostRecords })
		k.Abandoned = k.Abandoned || k.wasBlocked || lacksProof
	} else {
		isRerouted := before.wayOf(k) != during.wayOf(k) || before.wayOf(k) != after.wayOf(k)
		k.Abandoned = k.Abandoned || isRerouted || after.mayCloseAfter(k)
	}
	return k
}

func (h Host) isLost() bool { return h.Fault == PoweredOff || h.Removed }

func (c *Cluster) blocks(k IdleConnection) bool {
	client, server := k.Ends[0].Name, k.Ends[1].Name
	if k.Path.Route == Published {
		_, passes := c.crossesPolicies(c.Workloads[server], func(p Policy, tag string) bool { return p.passes(Outside, tag, TCP) })
		return !passes || client == Stranger && c.Services[k.service].Allowlist
	}
	from, hasClient := c.Workloads[client].Endpoints[k.network]
	to, hasServer := c.Workloads[server].Endpoints[k.network]
	return hasClient && hasServer && !c.Networks[k.network].Policy.passes(from.Tag, to.Tag, TCP)
}

// hasFrontend reports whether a connection's virtual IP or service port still exists.
func (c *Cluster) hasFrontend(k IdleConnection) bool {
	s := c.Services[k.service]
	if k.Path.Route == Published {
		return s.admits(Customer, k.Path.To)
	}
	return slices.Contains(s.Networks, k.network)
}

// way has the settings whose change may or may not end a translated connection.
type way struct {
	backendOf, network, defaultRoute string
	hasClient, hasPort, mayBeClosed  bool
}

func (c *Cluster) wayOf(k IdleConnection) (w way) {
	server := k.Ends[1].Name
	switch k.Path.Route {
	case VirtualIP:
		w.hasClient = c.Workloads[k.Ends[0].Name].in(k.network)
		w.backendOf = c.Workloads[server].Endpoints[k.network].Service
	case Published:
		w.defaultRoute = c.defaultRoute(server)
		if s, ok := c.Services[k.service]; ok {
			w.backendOf, w.network, w.mayBeClosed = c.Workloads[server].Endpoints[k.network].Service, s.Networks[0], s.mayBeClosed
		} else {
			w.hasPort = len(names(c.Workloads[server].Endpoints, func(o Options) bool { return o.Port == k.Path.HostPort })) > 0
		}
	}
	return w
}

// mayCloseAfter reports whether --close-after may take a fault for the end of a backend.
func (c *Cluster) mayCloseAfter(k IdleConnection) bool {
	a, b := k.Ends[0].node, k.Ends[1].node
	mayLackRelay := (a == NATedNode || b == NATedNode) && len(c.Impaired()) > 0
	return (mayLackRelay || !c.connected(a, b)) && slices.ContainsFunc(k.Ends[:], func(e End) bool {
		return len(names(c.Workloads[e.Name].Endpoints, func(o Options) bool { return c.Services[o.Service].ClosesConnections })) > 0
	})
}

// Fates returns what must have happened at each end once the cluster has settled in this state. If
// isFinal is set, the nodes have their proof, and later steps change nothing.
func (c *Cluster) Fates(k IdleConnection) (fates [2]Fate, isFinal bool) {
	if !k.isBroken() {
		if k.mayBeReused {
			return fates, false
		}
		return [2]Fate{MustSurvive, MustSurvive}, false
	}
	if slices.ContainsFunc(k.Ends[:], func(e End) bool { return !c.Informed(e.node) && !c.Hosts[e.node].Removed }) {
		return fates, false
	}

	// To a backend, a connection through a virtual IP looks like a direct one. The translation goes with its client.
	isSevered := k.isUntranslated && (k.Path.Route != VirtualIP || k.Ends[0].Exit == Stays || !k.Ends[1].isGuest)
	for i, e := range k.Ends {
		isReachable := !e.isDetached && (!e.isGuest || i == 0 && k.Path.Route == VirtualIP)
		if e.Exit == Stays && (isSevered || isReachable) {
			fates[i] = MustEnd
		}
	}
	return fates, true
}
