package agent

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/access"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

// migrateVM takes a virtual machine over from the node that has it in the network, if any. That
// node detaches it, and the managers lease its addresses to this one. migrateVM fills in r with the
// options that the VM inherits, and reply with the previous node and the options that it loses.
func (a *Agent) migrateVM(
	ctx context.Context, id overlay.NetworkID, r *overlay.AttachRequest, t target, reply *overlay.AttachReply,
) (err error) {
	if err := a.awaitRecords(ctx, id); err != nil {
		return err
	}

	var remote *overlay.Record
	err = a.do(ctx, func(st *state) { remote = st.remoteVM(st.network(id), r.Name) })
	if err != nil || remote == nil {
		return err
	}

	var host hostInfo
	inheritsPorts := remote.Options != nil && len(remote.Options.Publish) > 0 && len(r.Publish) == 0
	if inheritsPorts {
		if host, err = a.inspectHost(); err != nil {
			return err
		}
	}

	var m *migration
	err = a.try(ctx, func(st *state) (err error) {
		m, err = st.planMigration(st.network(id), r, t, remote, host)
		return err
	})
	if err != nil || m == nil {
		return err
	}

	httpjson.Waiting(ctx, "node "+m.from+" to detach "+r.Name)
	grant, err := a.Control.Move(ctx, id, r.Name, remote.IPs)
	if err != nil {
		return overlay.Errorf(overlay.KindOf(err), "failed to migrate %s (%s) from node %s: %w",
			r.Name, reattachFlags(*r), m.from, err)
	}

	reply.MovedFrom = m.from
	reply.Warnings = m.warnings
	return a.do(ctx, func(st *state) { st.updateNetwork(grant) })
}

// migration is a move of a virtual machine to this node that has passed all checks.
type migration struct {
	from     string // name of the previous node
	warnings []string
}

// hostInfo determines which of a virtual machine's published ports this host can take over.
type hostInfo struct {
	listening []datapath.Port
	addrs     []netip.Addr
}

func (c *common) inspectHost() (host hostInfo, err error) {
	host.listening, err = c.Datapath.ListeningPorts()
	if err != nil || c.HostAddrs == nil {
		return host, err
	}
	host.addrs, err = c.HostAddrs()
	return host, err
}

// awaitRecords waits for any fetch of the network's remote records to finish.
func (a *Agent) awaitRecords(ctx context.Context, id overlay.NetworkID) error {
	var fetched chan struct{}
	err := a.do(ctx, func(st *state) { fetched = st.network(id).fetch.done })
	if err != nil || fetched == nil {
		return err
	}
	return a.await(ctx, fetched, "the other participants")
}

// planMigration completes r from the VM's record on another node. It returns nil if the VM is
// already attached here. It checks the request first, so that a VM is not detached there only to be
// rejected here.
func (st *state) planMigration(
	n *network, r *overlay.AttachRequest, t target, remote *overlay.Record, host hostInfo,
) (*migration, error) {
	old, err := st.checkAttach(n, *r, t)
	if err != nil || old != nil && !old.isLost() {
		return nil, err
	}

	m := &migration{from: st.Cluster.State().NodeName(remote.Owner)}
	before := migratingRow(remote)
	for _, o := range options {
		if o.allocated && o.migration != notMigrated && o.differs(r, &before) {
			return nil, overlay.Errorf(overlay.Exists,
				"%s is attached on node %s with %s; omit these flags to migrate it here, or detach it there",
				r.Name, m.from, addressFlags(&before))
		}
	}

	// An option that this node cannot honor must not strand a VM that is already on its way.
	inherited := before
	inherited.Allow = before.Allow.Within(n.def.Allow)
	inherited.Publish = st.availablePorts(n, r.Name, before.Publish, host)
	var unavailable []string
	for _, o := range options {
		if o.migration != notMigrated && !o.isGiven(r) {
			o.load(r, &inherited)
			unavailable = append(unavailable, missingFlags(o.flags(&before), o.flags(&inherited))...)
		}
	}

	if err := firstError(r.Validate(), access.CheckAttach(n.def, st.self(), r.Tags)); err != nil {
		return nil, err
	}
	if _, err := st.choosePorts(n, *r, nil, t); err != nil {
		return nil, err
	}

	m.warnOfLoss(r, unavailable, "it is in use, unavailable or no longer allowed here")
	tapFlags := missingFlags(tapSettings(before.Tap), tapSettings(r.Tap))
	m.warnOfLoss(r, tapFlags, "each host has its own tap options")
	if remote.Options == nil {
		m.warnOfUnknownOptions(r)
	}
	return m, nil
}

// availablePorts returns those of another host's published ports that can be opened on this one.
func (st *state) availablePorts(
	n *network, vm string, all []overlay.Publish, host hostInfo,
) (available []overlay.Publish) {
	request := st.portRequest(n, overlay.AttachRequest{Name: vm}, nil, host.listening)
	request.ProcessName = func(datapath.Port) string { return "" } // the error is not shown

	for _, p := range all {
		request.Ports = []overlay.Publish{p}
		if _, err := request.Choose(); err != nil {
			continue
		}
		onEveryHost := !p.Addr.IsValid() || p.Addr.IsUnspecified() || p.Addr.IsLoopback()
		if onEveryHost || slices.Contains(host.addrs, p.Addr) {
			available = append(available, p)
		}
	}
	return available
}

// warnOfLoss adds a warning about flags that did not follow the VM, if there are any.
func (m *migration) warnOfLoss(r *overlay.AttachRequest, flags []string, reason string) {
	if len(flags) > 0 {
		m.warnings = append(m.warnings, fmt.Sprintf(
			"%s no longer has %s, which it had on node %s, because %s; to change its options, detach it and attach it again, starting from %s",
			r.Name, strings.Join(flags, " "), m.from, reason, reattachFlags(*r)))
	}
}

// warnOfUnknownOptions adds a warning about the options that the VM's record says nothing about.
func (m *migration) warnOfUnknownOptions(r *overlay.AttachRequest) {
	var unknown []string
	for _, o := range options {
		if o.migration == inRecordOptions && !o.isGiven(r) {
			unknown = append(unknown, o.flag)
		}
	}

	if len(unknown) > 0 {
		m.warnings = append(m.warnings, fmt.Sprintf(
			"%s has lost any %s that it had on node %s, because an older heddle attached it there or its options were too long to pass on; if it needs them, detach it and attach it with them and %s",
			r.Name, strings.Join(unknown, ", "), m.from, reattachFlags(*r)))
	}
}

// recordHeadroom is the space that a record needs for the fields that are added when it is signed,
// and for a later change of its health.
const recordHeadroom = 2 << 10

// addMigratingOptions adds to a virtual machine's record what only its next node needs.
func (e *endpoint) addMigratingOptions(r *overlay.Record) {
	if e.Bandwidth != (overlay.Bandwidth{}) {
		r.Bandwidth = new(e.Bandwidth)
	}

	r.Options = &overlay.AttachRequest{Tap: e.Tap} // the next node warns if its tap differs
	for _, o := range options {
		if o.migration == inRecordOptions {
			o.load(r.Options, &e.Row)
		}
	}

	encoded, err := json.Marshal(r)
	if err != nil || len(encoded) > overlay.MaxStatement-recordHeadroom {
		r.Options = nil
	}
}

// upgradeVMRecords republishes the virtual machines that an older build attached, so that their
// options can follow them.
func (st *state) upgradeVMRecords() {
	for _, e := range st.endpoints {
		if !e.Namespace.IsVM() || e.changing != nil || e.record().Options == nil {
			continue
		}

		var stored overlay.Record
		newest := st.network(e.Network).records.Newest(e.ID)
		err := json.Unmarshal(newest.Signed.Body, &stored)
		if err == nil && stored.Options == nil {
			st.republishEndpoint(e)
		}
	}
}

// migratingRow returns the options of a virtual machine on another node.
func migratingRow(r *overlay.Record) Row {
	row := Row{MAC: r.MAC, IPs: r.IPs, Service: r.Service, Labels: r.Labels, Tags: overlay.SortTags(r.Tags)}
	if len(r.Names) > 1 {
		row.setAliases(r.Names[1:])
	}
	if r.Bandwidth != nil {
		row.Bandwidth = *r.Bandwidth
	}
	if r.Options == nil {
		return row
	}

	row.Tap = r.Options.Tap
	for _, o := range options {
		if o.migration == inRecordOptions {
			o.store(&row, r.Options)
		}
	}
	return row
}

// reattachFlags returns the command-line flags for the options of r that follow a virtual machine.
func reattachFlags(r overlay.AttachRequest) string {
	return commandLine(requestedRow(&r), func(o option) bool { return o.migration != notMigrated })
}

// addressFlags returns the command-line flags for an endpoint's MAC and IP addresses.
func addressFlags(row *Row) string {
	return commandLine(row, func(o option) bool { return o.allocated && o.migration != notMigrated })
}

// migrateAway detaches a virtual machine that another node is taking over. It returns once that is
// saved, without waiting the tens of milliseconds that the kernel takes to delete the interfaces.
func (a *Agent) migrateAway(ctx context.Context, r overlay.ReleaseRequest) error {
	for started := false; !started; {
		var changed chan struct{}
		err := a.do(ctx, func(st *state) {
			for _, e := range st.endpoints {
				isVM := e.Network == r.Network && e.Workload == r.Move && e.Namespace.IsVM()
				if !isVM || !slices.Equal(e.IPs, r.Addrs) {
					continue
				}
				started = e.changing == nil
				if started {
					st.beginMigrateAway(e)
				}
				changed = e.changing
			}
		})
		if err != nil || changed == nil {
			return err
		}

		if err := a.await(ctx, changed, "a pending operation on "+r.Move); err != nil {
			return err
		}
	}
	return nil
}

func (st *state) beginMigrateAway(e *endpoint) {
	st.Log.Info("virtual machine is migrating to another node", "workload", e.Workload)
	e.isMigrating = true
	e.beginChange()
	st.spawn(func(a *Agent) {
		if err := a.deleteEndpoint(a.runCtx, e); err != nil {
			a.Log.Error("failed to detach migrating virtual machine", "endpoint", e.ID, "err", err)
		}
	})
}

// remoteVM returns another node's record of the named virtual machine, or nil.
func (st *state) remoteVM(n *network, name string) *overlay.Record {
	for _, claim := range st.remoteClaims(n) {
		if r := &claim.Record; r.VM && r.Workload == name && r.Owner != st.Self {
			return r
		}
	}
	return nil
}
