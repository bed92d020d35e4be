//go:build linux

package daemon

import (
	"context"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/traffic"
)

// maxParallelQueries limits how many nodes are queried concurrently.
const maxParallelQueries = 64

// DoctorOf diagnoses the node that ref names, or all nodes if ref is empty. An unreachable node is
// reported as a problem.
func (d *Daemon) DoctorOf(ctx context.Context, ref string) ([]overlay.Diagnosis, error) {
	m, err := d.membership.joined()
	if err != nil {
		return nil, err
	}
	nodes := m.nodeRows()
	if self, _ := m.self(); self.Role != overlay.Manager {
		return nil, overlay.Errorf(overlay.Denied, "%s is a worker, and only managers can inspect other nodes; run this command on a manager: %s", self.Name, managersAmong(nodes))
	}
	if ref != "" {
		one, err := overlay.Find("node", ref, nodes,
			func(r overlay.NodeRow) (id, name string) { return string(r.ID), r.Name })
		if err != nil {
			return nil, err
		}
		nodes = []overlay.NodeRow{one}
	}
	out := make([]overlay.Diagnosis, len(nodes))
	var g errgroup.Group
	g.SetLimit(maxParallelQueries)
	for i, row := range nodes {
		g.Go(func() error {
			var err error
			if row.Self {
				out[i], err = d.Doctor(ctx)
			} else {
				out[i], err = m.peers.Read(row.ID).Doctor(ctx)
			}
			if err != nil {
				out[i] = unreachableDiagnosis(row, err)
			}
			return nil
		})
	}
	_ = g.Wait() // errors are reported as findings
	return out, nil
}

func managersAmong(nodes []overlay.NodeRow) string {
	var names []string
	for _, n := range nodes {
		if n.Role == overlay.Manager {
			names = append(names, n.Name)
		}
	}
	return strings.Join(names, ", ")
}

// unreachableDiagnosis returns the diagnosis for a node that could not be queried.
func unreachableDiagnosis(n overlay.NodeRow, err error) overlay.Diagnosis {
	return overlay.Diagnosis{
		Name: n.Name, Version: n.Version, Member: true, Findings: []overlay.Finding{{
			Name: "daemon", Verdict: overlay.Problem, Found: err.Error(),
			Mend: "systemctl status heddle   # on " + n.Name,
		}},
	}
}

// AllTraffic returns the traffic of this node's workloads. On a manager, it includes all reachable
// nodes.
func (d *Daemon) AllTraffic(ctx context.Context) ([]traffic.Reading, error) {
	own, err := d.Traffic(ctx)
	m := d.membership.current()
	if err != nil || m == nil {
		return []traffic.Reading{own}, err
	}
	if self, _ := m.self(); self.Role != overlay.Manager {
		return []traffic.Reading{own}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, trafficTimeout)
	defer cancel()
	var mu sync.Mutex
	all := []traffic.Reading{own}
	var g errgroup.Group
	g.SetLimit(maxParallelQueries)
	for _, row := range m.nodeRows() {
		if row.Self || row.Status != "ready" {
			continue
		}
		g.Go(func() error {
			if t, err := m.peers.Read(row.ID).Traffic(ctx); err == nil {
				mu.Lock()
				defer mu.Unlock()
				all = append(all, t)
			}
			return nil
		})
	}
	_ = g.Wait() // unreachable nodes are omitted
	return all, nil
}
