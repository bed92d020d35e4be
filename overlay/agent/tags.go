package agent

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/localuser"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/access"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/event/journal"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

// retagOp is a change of tags in progress: the records to save and publish.
type retagOp struct {
	endpoints []*endpoint    // they belong to the loop
	updates   []recordUpdate // parallel to endpoints
	owners    []datapath.Owner
	gen       uint64 // the datapath generation that has the new tags
}

// UpdateTags changes the tags of a running workload. If one of its networks refuses the change, none
// is changed. See docs/dev/decisions/0086-tags-change-and-selectors-exclude.md.
func (a *Agent) UpdateTags(ctx context.Context, r overlay.TagRequest) (reply overlay.TagReply, err error) {
	if err := r.Validate(); err != nil {
		return reply, err
	}
	matches, err := a.endpointsOf(ctx, r.Name, r.Network)
	if err != nil {
		return reply, err
	}

	var op retagOp
	user := localuser.Of(ctx)
	err = a.retryWhileBusy(ctx, "a pending operation on "+r.Name, func(st *state) (_ chan struct{}, err error) {
		running := slices.DeleteFunc(slices.Clone(matches), func(e *endpoint) bool {
			return !st.endpoints.contains(e) || e.isLost() || e.drain != nil
		})
		for _, e := range running {
			if e.changing != nil {
				return e.changing, nil
			}
		}
		if err := st.checkRetag(running, r); err != nil {
			return nil, err
		}

		reply.Warnings = absentTagWarnings(running, r)
		op, err = st.retag(running, r, user)
		for _, e := range op.endpoints {
			reply.Endpoints = append(reply.Endpoints, st.apiEndpoint(e, st.network(e.Network)))
		}
		return nil, err
	})
	if len(op.endpoints) == 0 {
		return reply, err
	}

	httpjson.Waiting(ctx, "the kernel and the other participants")
	silent, commitErr := a.commitRetag(ctx, op)
	reply.Silent = silent
	return reply, firstError(err, commitErr)
}

// checkRetag returns an error unless the request can be applied to all of a workload's endpoints. A
// node may keep or remove a tag that it may no longer assign.
func (st *state) checkRetag(running []*endpoint, r overlay.TagRequest) error {
	if len(running) == 0 && r.Network != "" {
		return overlay.Errorf(overlay.NotFound,
			"workload %q is not running in network %q on this node; `heddle endpoint ls` shows its node and networks",
			r.Name, r.Network)
	}
	if len(running) == 0 {
		return overlay.Errorf(overlay.NotFound,
			"workload %q is not running on this node; run the command on its node, which `heddle endpoint ls` shows", r.Name)
	}

	for _, e := range running {
		if err := overlay.ValidateTags(r.Apply(e.Tags)); err != nil {
			return err
		}
		if len(r.Add) == 0 {
			continue
		}
		if err := access.CheckAttach(st.network(e.Network).def, st.self(), r.Add); err != nil {
			return err
		}
	}
	return nil
}

// absentTagWarnings warns about tags to remove that no endpoint has, because a misspelled one would
// leave the workload its access.
func absentTagWarnings(running []*endpoint, r overlay.TagRequest) (warnings []string) {
	for _, tag := range r.Remove {
		if !slices.ContainsFunc(running, func(e *endpoint) bool { return slices.Contains(e.Tags, tag) }) {
			warnings = append(warnings, fmt.Sprintf("%s has no tag %s to remove", r.Name, tag))
		}
	}
	return warnings
}

// retag gives endpoints their new tags and signs their records. It signs unchanged ones too, so that
// repeating a request completes one that was interrupted. After an error, the result has the endpoints
// that were changed.
func (st *state) retag(running []*endpoint, r overlay.TagRequest, user localuser.User) (op retagOp, err error) {
	slices.SortFunc(running, func(x, y *endpoint) int {
		return strings.Compare(st.network(x.Network).def.Name, st.network(y.Network).def.Name)
	})

	for _, e := range running {
		before := e.Row
		e.Tags = r.Apply(e.Tags)
		var update recordUpdate
		if update, err = st.sign(e, e.record()); err != nil {
			e.Row = before
			break
		}

		if !slices.Equal(before.Tags, e.Tags) {
			st.Log.Info("changed a workload's tags", journal.Event(st.tagEvent(e, before.Tags, e.Tags, user)))
		}
		e.beginChange()
		op.endpoints = append(op.endpoints, e)
		op.updates = append(op.updates, update)
		op.owners = append(op.owners, e.owners()...)
	}

	op.gen = st.replan()
	return op, err
}

// commitRetag saves and publishes the records, and waits for the kernel. It publishes them even if they
// cannot be saved, because a revocation must not wait for the disk.
func (a *Agent) commitRetag(ctx context.Context, op retagOp) (silent []string, err error) {
	for i, update := range op.updates {
		if saveErr := a.save(update.change); saveErr != nil {
			err = overlay.Errorf(overlay.KindOf(saveErr),
				"the new tags of %s apply, but are lost if the host reboots before its disk is repaired: %w",
				update.workload, saveErr)
		}
		_ = a.do(context.WithoutCancel(ctx), func(st *state) {
			op.endpoints[i].endChange()
			st.updateHealthChecks(op.endpoints[i])
		})
	}

	for _, update := range op.updates {
		unacked, publishErr := a.records.publish(ctx, update)
		silent, err = append(silent, a.nodeNames(unacked)...), firstError(err, publishErr)
	}
	slices.Sort(silent)
	return slices.Compact(silent), firstError(err, a.Datapath.Wait(ctx, op.gen, op.owners...))
}

// tagEvent returns the audit event for a change of an endpoint's tags.
func (st *state) tagEvent(e *endpoint, before, after []string, user localuser.User) event.Event {
	return st.auditEvent(e, "update-tags", user, map[string]string{
		"added":   strings.Join(tagsNotIn(after, before), " "),
		"removed": strings.Join(tagsNotIn(before, after), " "),
	})
}

// auditEvent returns the audit event for a user's operation on an endpoint.
func (st *state) auditEvent(e *endpoint, operation string, user localuser.User, details map[string]string) event.Event {
	attributes := map[string]string{
		"operation": operation,
		"node":      st.Name,
		"user":      user.Name,
		"login":     user.Login,
		"network":   st.network(e.Network).def.Name,
	}
	maps.Copy(attributes, details)
	maps.DeleteFunc(attributes, func(_, value string) bool { return value == "" })
	return event.Event{Kind: event.Audit, Action: "committed", ID: string(e.ID), Name: e.Workload, Attributes: attributes}
}

func tagsNotIn(tags, others []string) []string {
	return slices.DeleteFunc(slices.Clone(tags), func(tag string) bool { return slices.Contains(others, tag) })
}
