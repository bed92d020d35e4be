package reconcile

import "github.com/heddle-net/heddle/datapath"

// deleteFlows deletes the conntrack entries of removed workloads. A failure holds up no workload.
func (w *worker) deleteFlows(stale map[datapath.NS]datapath.StaleFlows) {
	for ns, flows := range stale {
		if err := w.kernel.DeleteFlows(flows); err != nil {
			w.log.Warn("failed to delete the conntrack entries of removed workloads; their UDP peers may not reach a replacement",
				"namespace", ns.String(), "err", err)
			w.unswept[ns] = true
		}
	}
}

// suspectAllFlows schedules a sweep of every network. Workloads may have left without a trace in the
// neighbour entries, as when a daemon was killed in the middle of a pass.
func (w *worker) suspectAllFlows(observed *datapath.State) {
	w.unswept = map[datapath.NS]bool{}
	for _, n := range observed.Namespaces {
		if n.Forwards {
			w.unswept[n.NS()] = true
		}
	}
}

// sweepFlows deletes the entries of all vacant addresses where some may have been missed. The next pass
// tries again after a failure.
func (w *worker) sweepFlows(want *datapath.Config) {
	for ns := range w.unswept {
		if flows, known := datapath.VacantFlows(want, ns); known && w.kernel.DeleteFlows(flows) == nil {
			delete(w.unswept, ns)
		}
	}
}
