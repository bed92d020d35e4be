package agent

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
)

// This file decides what becomes of an endpoint's options when its workload is attached again. See
// docs/dev/decisions/0069-a-new-attach-decides.md.

// isRestored reports whether heddle recreated the endpoint after a reboot, and no request has
// named it since. This never applies to a device, which nobody attaches again after a reboot.
func (st *state) isRestored(e *endpoint) bool {
	return e.BootID != st.Boot && !e.isLost() && !e.isDevice()
}

// redefines reports whether a request replaces the options of a live endpoint. The processes that
// used a restored endpoint are gone, so its first request counts as a new attach.
func (st *state) redefines(r overlay.AttachRequest, e *endpoint) bool {
	return st.isRestored(e) && !r.Connect
}

// restoredNetworks returns the networks of the other restored endpoints of e's workload.
func (st *state) restoredNetworks(e *endpoint) (names []string) {
	for _, other := range st.endpoints {
		if other != e && other.Workload == e.Workload && st.isRestored(other) {
			names = append(names, st.network(other.Network).def.Name)
		}
	}
	slices.Sort(names)
	return names
}

// differingOption returns the first option in which a request contradicts a live endpoint, or "".
func (st *state) differingOption(e *endpoint, r overlay.AttachRequest, t target) string {
	switch {
	case e.Namespace != t.NS || e.ManagedNS != t.ManagedNS:
		return "namespace"
	case e.PID != t.sessionPID:
		return "process"
	}

	for _, o := range options {
		mayChange := o.changedBy != nil || !o.allocated && st.redefines(r, e)
		if !mayChange && o.differs(&r, &e.Row) {
			return o.flag
		}
	}
	return ""
}

// repeatAttach applies a request for an endpoint that is live.
func (st *state) repeatAttach(
	e *endpoint, n *network, r overlay.AttachRequest, t target,
) (op attachOp, err error) {
	before := e.Row
	if st.redefines(r, e) {
		if err := st.redefine(e, n, r, t); err != nil {
			return op, err
		}
		op.warnings = st.reattachWarnings(n, &r, &before, &e.Row)
	} else {
		for _, o := range options {
			if o.changedBy != nil && o.changedBy(&r) {
				o.store(&e.Row, &r)
			}
		}
		op.warnings = repeatWarnings(n, &r, &before, &e.Row)
	}

	if !reflect.DeepEqual(before, e.Row) {
		e.SharedIPs = slices.DeleteFunc(slices.Clone(e.SharedIPs), func(shared overlay.Taken) bool {
			return !slices.Contains(e.Allow.Addresses, shared.IP)
		})
		st.republishEndpoint(e)
	}

	op.e = e
	op.n = n
	op.repeated = true
	op.saved = e.changing
	op.gen = st.replan()
	op.update = recordUpdate{Statement: n.records.Newest(e.ID), lease: n.leases[st.Self]}
	return op, nil
}

// redefine gives a restored endpoint the options of a request. It keeps the interface and the
// addresses, which may already be in use.
func (st *state) redefine(e *endpoint, n *network, r overlay.AttachRequest, t target) (err error) {
	given := requestedRow(&r).Given
	previous := e.Publish
	e.Publish = nil // it may keep its own ports
	if r.Publish, err = st.choosePorts(n, r, previous, t); err != nil {
		e.Publish = previous
		return err
	}

	for _, o := range options {
		if !o.allocated {
			o.store(&e.Row, &r)
		}
	}
	e.Given = given
	e.BootID = st.Boot
	e.Lifecycle.Drained = false
	st.initHealth(e)
	return nil
}

// reattachWarnings describes what a workload that had ended has dropped and inherited from its
// earlier endpoint. It also logs the former, because container runtimes show no warnings.
func (st *state) reattachWarnings(n *network, r *overlay.AttachRequest, before, after *Row) []string {
	warnings := droppedWarning(n, r, before, after)
	for _, w := range warnings {
		st.Log.Warn(w)
	}

	kept := commandLine(before, func(o option) bool {
		givenOnlyBefore := o.allocated && before.wasGiven(o.flag) && !o.isGiven(r)
		return givenOnlyBefore && slices.Equal(o.flags(before), o.flags(after))
	})
	return append(warnings, keptWarning(n, r, kept)...)
}

// repeatWarnings describes how a live endpoint differs from what a repeated request says.
func repeatWarnings(n *network, r *overlay.AttachRequest, before, after *Row) []string {
	kept := commandLine(after, func(o option) bool { return !o.allocated && !o.isGiven(r) })
	return append(droppedWarning(n, r, before, after), keptWarning(n, r, kept)...)
}

func droppedWarning(n *network, r *overlay.AttachRequest, before, after *Row) []string {
	dropped := droppedFlags(r, before, after)
	if len(dropped) == 0 {
		return nil
	}
	return []string{fmt.Sprintf(
		"%s no longer has %s in network %s, which its earlier attach set; to get that back, detach it and attach it with those flags",
		r.Name, strings.Join(dropped, " "), n.def.Name)}
}

func keptWarning(n *network, r *overlay.AttachRequest, flags string) []string {
	if flags == "" {
		return nil
	}
	return []string{fmt.Sprintf(
		"%s keeps %s in network %s from its earlier attach; to remove that, detach it and attach it again",
		r.Name, flags, n.def.Name)}
}

// ineffectiveOptions returns a warning for each option of a request that is accepted but does
// nothing.
func ineffectiveOptions(def overlay.Network, r overlay.AttachRequest) (warnings []string) {
	if len(r.Aliases) > 0 && (def.HasNoLinks() || def.HasPluginDriver()) {
		warnings = append(warnings, fmt.Sprintf(
			"--alias has no effect in network %s, because driver %s has no DNS server; use an overlay or bridge network",
			def.Name, def.Driver))
	}
	if r.GwPriority != 0 && def.HasNoLinks() {
		warnings = append(warnings, fmt.Sprintf(
			"--gw-priority has no effect in network %s, because driver %s adds no routes; omit it",
			def.Name, def.Driver))
	}

	for _, key := range slices.Sorted(maps.Keys(r.Labels)) {
		if o, resembles := plugin.OptionInLabel(key); resembles {
			warnings = append(warnings,
				fmt.Sprintf("the label %s does not configure %s; use %s", key, r.Name, o.Flag))
		}
	}
	return warnings
}
