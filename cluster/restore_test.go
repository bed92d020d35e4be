package cluster

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/cluster/control"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
)

// A new host restores the backup of a cluster whose only host is gone. A manager produces the same
// backup with a leader and, from its log, without one.
func TestRestore(t *testing.T) {
	old, token := newCluster(t)
	if _, err := old.manager.CreateNetwork(ctx(t), overlay.NetworkSpec{Name: "net", Driver: overlay.DriverOverlay, IPv4: true}); err != nil {
		t.Fatal(err)
	}
	b, err := old.manager.Backup(ctx(t))
	if err != nil {
		t.Fatal(err)
	}
	old.stopRole()
	old.stopRole = nil
	old.openManager()
	local, err := old.manager.BackupLocal()
	if err != nil || string(local.State) != string(b.State) || !local.Alone || local.Age >= 0 {
		t.Errorf("backup without a leader: %d bytes, age %v, %v", len(local.State), local.Age, err)
	}
	if err := old.manager.Close(); err != nil {
		t.Fatal(err)
	}
	old.shutdown()

	saved, err := ParseBackup(b.State)
	if err != nil {
		t.Fatal(err)
	}
	h := newHost(t, "new")
	probe, err := control.Listen(anyPort, mustCredentials(t), logger())
	if err != nil {
		t.Fatal(err)
	}
	at := probe.Addr()
	probe.Close()
	self := NewNode{ID: h.id.Node, Key: h.id.Public(), Name: h.name, Control: at, Gossip: netip.AddrPortFrom(at.Addr(), 5378)}
	a := RecoveryInput{Self: self.ID, Now: time.Now().Unix(), Held: map[overlay.NodeID]overlay.Held{self.ID: {Revision: saved.Revision}}}
	_, revision, err := saved.PlanRestore(self, a)
	if err != nil {
		t.Fatal(err)
	}
	id, err := saved.Manager(h.id, revision, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	h.listen(id, at, []rpc.Manager{{ID: id.Node, Control: at}})
	h.openManager()
	r, err := h.manager.Restore(saved, self, a)
	if err != nil || r.Epoch != 2 || strings.Join(r.Removed, " ") != "n1" {
		t.Fatalf("Restore = %+v, %v", r, err)
	}
	h.runManager()
	if err := h.manager.AwaitLeadership(ctx(t)); err != nil {
		t.Fatal(err)
	}
	h.watch(h.manager.StateFor(id.Node))
	h.watcher.SetLocal(h.manager)
	if all, err := h.manager.Networks(ctx(t)); err != nil || len(all) != 1 || all[0].Name != "net" {
		t.Errorf("the networks are %+v, %v", all, err)
	}
	w := join(t, h, "w1", token.Token)
	if row := h.manager.state.View().Nodes[w.id.Node]; row.Role != overlay.Worker {
		t.Errorf("node joined with a token from the backup = %+v", row)
	}
}
