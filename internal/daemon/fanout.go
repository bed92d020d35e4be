//go:build linux

package daemon

import (
	"context"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/overlay"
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
		return nil, overlay.Errorf(overlay.Denied,
			"%s is a worker, and only managers can inspect other nodes; run this command on a manager: %s",
			self.Name, managersAmong(nodes))
	}

	if ref != "" {
		node, err := overlay.Find("node", ref, nodes,
			func(r overlay.NodeRow) (id, name string) { return string(r.ID), r.Name })
		if err != nil {
			return nil, err
		}
		nodes = []overlay.NodeRow{node}
	}

	diagnoses := make([]overlay.Diagnosis, len(nodes))
	var group errgroup.Group
	group.SetLimit(maxParallelQueries)
	for i, row := range nodes {
		group.Go(func() error {
			var err error
			if row.Self {
				diagnoses[i], err = d.Doctor(ctx)
			} else {
				diagnoses[i], err = m.peers.Read(row.ID).Doctor(ctx)
			}
			if err != nil {
				diagnoses[i] = unreachableDiagnosis(row, err)
			}
			return nil
		})
	}
	_ = group.Wait() // errors are reported as findings
	return diagnoses, nil
}

// managersAmong returns the names of the managers in nodes, separated by commas.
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
		Name:    n.Name,
		Version: n.Version,
		Member:  true,
		Findings: []overlay.Finding{{
			Name:    "daemon",
			Verdict: overlay.Problem,
			Found:   err.Error(),
			Mend:    "systemctl status heddle   # on " + n.Name,
		}},
	}
}
