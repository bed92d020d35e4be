package agent

import (
	"context"
	"maps"
	"net/netip"
	"reflect"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/observer"
	"github.com/heddle-net/heddle/overlay/observed"
	"github.com/heddle-net/heddle/overlay/plugin"
)

// observations holds what is known about the namespaces of the local endpoints.
type observations map[datapath.NS]observed.Workload

func (all observations) setKernel(ns datapath.NS, k observed.Kernel) {
	w := all[ns]
	w.Kernel = k
	all[ns] = w
}

// setEngine records what a container's engine reports. If that has changed, the caller must replan.
func (all observations) setEngine(ns datapath.NS, e observed.Engine) (changed bool) {
	w := all[ns]
	changed = !reflect.DeepEqual(w.Engine, e)
	w.Engine = e
	all[ns] = w
	return changed
}

// trackNamespaces takes the observers' latest readings, and forgets the namespaces that no longer
// have an endpoint.
func (st *state) trackNamespaces() {
	inUse := make(map[datapath.NS]bool, len(st.endpoints))
	for _, e := range st.endpoints {
		if !e.isLost() {
			inUse[e.Namespace] = true
		}
	}
	maps.DeleteFunc(st.observed, func(ns datapath.NS, _ observed.Workload) bool { return !inUse[ns] })

	for ns, o := range st.observers {
		if !inUse[ns] {
			delete(st.observers, ns)
			st.spawn(func(*Agent) { o.Leave() })
			continue
		}
		st.observed.setKernel(ns, o.Latest())
	}
}

// observerOf returns the observer of an endpoint's namespace, or nil if that does not hold a
// workload's routes or does not exist yet.
func (st *state) observerOf(e *endpoint) *observer.Observer {
	ns := e.Namespace
	awaitsNamespace := e.HostIfName != "" && ns.Inode == 0
	if e.Host || e.isDevice() || ns.IsVM() || e.isLost() || awaitsNamespace {
		return nil
	}

	if st.observers[ns] == nil {
		watch := func(notify func()) observer.Namespace { return st.Workloads.WatchRouting(ns, notify) }
		st.observers[ns] = observer.New(watch, st.routingChanged.Send, st.Log.With("namespace", ns.Path))
	}
	return st.observers[ns]
}

// resumeObservers reads every namespace before the first plan, which would otherwise replace working
// rules.
func (st *state) resumeObservers() {
	for _, e := range st.endpoints {
		st.observerOf(e)
	}
	for _, o := range st.observers {
		o.Resume()
	}
}

func (st *state) closeObservers() {
	for _, o := range st.observers {
		o.Close()
	}
}

// observe reads an endpoint's namespace, and follows it from now on. The caller must replan.
func (a *Agent) observe(ctx context.Context, e *endpoint) {
	var o *observer.Observer
	_ = a.do(context.WithoutCancel(ctx), func(st *state) { o = st.observerOf(e) })
	if o != nil {
		o.Refresh()
	}
}

// keepConnections prepares a running workload for a network that may take its default route.
func (a *Agent) keepConnections(ctx context.Context, ns datapath.NS) {
	var o *observer.Observer
	_ = a.do(ctx, func(st *state) { o = st.observers[ns] })
	if o != nil {
		o.Prepare()
	}
}

// Exit returns where an endpoint's workload sends its traffic to a destination.
func (a *Agent) Exit(ctx context.Context, id overlay.EndpointID, to netip.Addr) (exit observed.Exit) {
	var o *observer.Observer
	var isContainer bool
	_ = a.do(ctx, func(st *state) {
		if e := st.endpoints[id]; e != nil {
			o = st.observers[e.Namespace]
			isContainer = e.AddressesNotKept || e.Container.ID != "" || e.Labels[plugin.LabelContainer] != ""
		}
	})
	if o == nil {
		return exit
	}

	link, source := o.Exit(to)
	exit.Source = source
	for _, i := range o.Latest().Interfaces {
		if i.Name == link {
			exit.Interface = i
			exit.Engine = isContainer && !i.Heddle && !i.Tunnel
		}
	}
	return exit
}
