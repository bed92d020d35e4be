//go:build linux

package daemon

import (
	"slices"

	"github.com/heddle-net/heddle/diag/judge"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls/rows"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/event/changes"
	"github.com/heddle-net/heddle/overlay/services"
)

// reportDataPath logs an event if a path has become impaired or has recovered. The start and the end of
// probing are not events.
func (m *member) reportDataPath(id overlay.NodeID, before, after overlay.DataPath) {
	hasRecovered := before.Impaired() && after.State == overlay.DataPathWorking
	if before.State == after.State || !after.Impaired() && !hasRecovered {
		return
	}

	name := m.state().NodeName(id)
	change := changes.Change{
		Event: event.Event{
			Kind: event.Path, Action: string(after.State), ID: string(id), Name: name,
			Attributes: map[string]string{"transport": after.Transport()},
		},
		Sentence: "node " + name + " replies through " + after.Transport() + " again",
	}
	if after.Impaired() {
		m.blockedPaths.changed.Send()
		change.Attributes["reason"] = after.Reason()
		change.Sentence, change.Warning = judge.DescribeImpaired(name, after), true
	}
	logChange(m.log, change)
}

// addDataPaths shows this node's own choice of backends wherever its data paths affect that. The
// managers do not know them.
func (d *Daemon) addDataPaths(all []overlay.ServiceRow) {
	m := d.membership.current()
	if m == nil {
		return
	}

	state, paths := m.state(), m.dataPaths()
	used := map[overlay.ServiceID]*services.Service{}
	for _, z := range d.core.resolver.Zones() {
		impaired := services.ImpairedIn(z.Network, paths)
		isAffected := func(b services.Backend) bool { return impaired[b.Node].Impaired() }
		for _, s := range z.Services() {
			if slices.ContainsFunc(s.Backends, isAffected) {
				used[s.ID] = s
			}
		}
	}

	for i := range all {
		if s := used[all[i].ID]; s != nil {
			all[i].Backends = rows.Backends(s, state.Nodes)
		}
	}
}
