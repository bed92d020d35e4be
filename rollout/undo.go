package rollout

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/heddle-net/heddle/rollout/plan"
)

// errStillRunning follows the reason for which a rollout stopped waiting for a job.
var errStillRunning = errors.New("the job keeps running, so run the command again to wait for it")

// giveUp undoes the steps after one has failed, and returns the error to report.
func (u *update) giveUp(ctx context.Context, cause error) error {
	if u.beforeUndo != nil {
		if err := u.beforeUndo(ctx); err != nil {
			u.say("warning: %v", err)
		}
	}

	now, err := u.engine.observe(ctx)
	if err == nil && u.wouldKillJob(now, cause) {
		return fmt.Errorf("%w; %w", cause, errStillRunning)
	}
	if err == nil {
		err = u.undo(ctx, now)
	}
	if err != nil {
		return fmt.Errorf("%w; failed to roll back: %v; run the command again with this file or the previous one", cause, err)
	}
	return cause
}

// wouldKillJob reports whether an undo would stop something like a migration halfway.
func (u *update) wouldKillJob(now []container, cause error) bool {
	_, isTimeout := errors.AsType[*timeoutError](cause)
	hasExitedBefore := u.wanted.MayExit && len(u.before) > 0 && !u.replacesServer()
	isRunning := slices.ContainsFunc(now, func(c container) bool { return c.State == plan.Running })
	return isRunning && (u.wanted.IsJob || isTimeout && hasExitedBefore)
}

// undo returns the old containers to service, and removes the new ones.
func (u *update) undo(ctx context.Context, now []container) error {
	u.admitted = nil
	if plan.IsMidway(planned(now)) {
		return u.goBack(ctx, plan.Successors(planned(now)))
	}
	if u.hasRecreated {
		return errors.New("the .previous container with the saved configuration was removed, so the new version stays")
	}

	placeholders, containers := plan.Separate(planned(now))
	activate, remove := plan.Undo(planned(u.before), containers)
	if len(activate) > 0 {
		u.say("undo: activate %s", plan.Names(activate))
		if err := u.activate(ctx, activate); err != nil {
			return err
		}
	}
	if err := u.removeRejected(ctx, remove); err != nil {
		return err
	}
	return u.engine.remove(ctx, placeholders)
}

func (u *update) removeRejected(ctx context.Context, containers []plan.Container) error {
	if len(containers) == 0 {
		return nil
	}
	u.say("undo: remove %s", plan.Names(containers))
	if u.anotherServes(ctx, containers) {
		if err := u.drain(ctx, containers); err != nil {
			u.say("warning: %v", err) // keeping a broken version would be worse
		}
	}
	return u.engine.remove(ctx, containers)
}

// goBack replaces containers with the originals of the service's placeholders.
func (u *update) goBack(ctx context.Context, rejected []plan.Container) error {
	now, err := u.engine.observe(ctx)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(now, func(c container) bool { return c.isDeadEnd }) {
		return errors.New("the image of the previous version no longer exists")
	}
	if err := u.removeRejected(ctx, rejected); err != nil {
		return err
	}

	u.say("undo: restore the previous containers")
	placeholders, _ := plan.Separate(planned(now))
	if err := u.engine.restore(ctx, placeholders); err != nil {
		return err
	}
	if err := u.engine.remove(ctx, placeholders); err != nil {
		return err
	}
	return u.awaitRestored(ctx)
}

func (u *update) awaitRestored(ctx context.Context) error {
	now, err := u.engine.observe(ctx)
	if err != nil {
		return err
	}
	if err := u.await(ctx, u.Ready, planned(now), func(c container) string { return c.waitsFor }); err != nil {
		return err
	}

	wasDrained := func(c container) bool {
		return slices.ContainsFunc(u.before, func(old container) bool { return old.ID == c.ID && old.Drained })
	}
	return u.activate(ctx, planned(slices.DeleteFunc(now, wasDrained)))
}
