package agent

import (
	"maps"
	"reflect"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay/observed"
)

// observations holds what is known about the namespaces of the local endpoints.
type observations map[datapath.NS]observed.Workload

// setKernel records a namespace's interfaces and routes. If they have changed, the caller must replan.
func (all observations) setKernel(ns datapath.NS, k observed.Kernel) (changed bool) {
	w := all[ns]
	changed = !reflect.DeepEqual(w.Kernel, k)
	w.Kernel = k
	all[ns] = w
	return changed
}

// setEngine is like setKernel for what the container's engine reports.
func (all observations) setEngine(ns datapath.NS, e observed.Engine) (changed bool) {
	w := all[ns]
	changed = !reflect.DeepEqual(w.Engine, e)
	w.Engine = e
	all[ns] = w
	return changed
}

// trackNamespaces forgets the namespaces that no longer have an endpoint.
func (st *state) trackNamespaces() {
	inUse := make(map[datapath.NS]bool, len(st.endpoints))
	for _, e := range st.endpoints {
		if !e.isLost() {
			inUse[e.Namespace] = true
		}
	}
	maps.DeleteFunc(st.observed, func(ns datapath.NS, _ observed.Workload) bool { return !inUse[ns] })
}
