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

// askedAtOnce is how many nodes are read at the same time.
const askedAtOnce = 64

// DoctorOf looks for what is wrong on the node that ref names, or on all. One that does not answer
// has that as a problem.
func (d *Daemon) DoctorOf(ctx context.Context, ref string) ([]overlay.Diagnosis, error) {
	m, err := d.membership.joined()
	if err != nil {
		return nil, err
	}
	nodes := m.nodeRows()
	if self, _ := m.self(); self.Role != overlay.Manager {
		return nil, overlay.Errorf(overlay.Denied, "%s is a worker, and what other hosts are like is for managers alone; ask on one of them: %s", self.Name, managersAmong(nodes))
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
	g.SetLimit(askedAtOnce)
	for i, row := range nodes {
		g.Go(func() error {
			var err error
			if row.Self {
				out[i], err = d.Doctor(ctx)
			} else {
				out[i], err = m.others.Read(row.ID).Doctor(ctx)
			}
			if err != nil {
				out[i] = silent(row, err)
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

// silent is a node that says nothing of itself.
func silent(n overlay.NodeRow, err error) overlay.Diagnosis {
	return overlay.Diagnosis{
		Name: n.Name, Version: n.Version, Member: true, Findings: []overlay.Finding{{
			Name: "daemon", Verdict: overlay.Problem, Found: err.Error(),
			Mend: "systemctl status heddle   # on " + n.Name,
		}},
	}
}

// AllTraffic is what the workloads of this node receive and send and, on a manager, those of all
// nodes that answer.
func (d *Daemon) AllTraffic(ctx context.Context) ([]traffic.Reading, error) {
	own, err := d.Traffic(ctx)
	m := d.membership.current()
	if err != nil || m == nil {
		return []traffic.Reading{own}, err
	}
	if self, _ := m.self(); self.Role != overlay.Manager {
		return []traffic.Reading{own}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, trafficTime)
	defer cancel()
	var mu sync.Mutex
	all := []traffic.Reading{own}
	var g errgroup.Group
	g.SetLimit(askedAtOnce)
	for _, row := range m.nodeRows() {
		if row.Self || row.Status != "ready" {
			continue
		}
		g.Go(func() error {
			if t, err := m.others.Read(row.ID).Traffic(ctx); err == nil {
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
