package review

import (
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/rollout/compose"
)

// checkRestarts finds the services that stay down after a reboot, and the policies that only Swarm accepts.
func (r *review) checkRestarts() {
	const attempts = "deploy.restart_policy.max_attempts"
	edit := r.edit
	if r.needsSwitch { // it sets the policy
		edit = func(...compose.Fix) {}
	}

	var names, onFailure []string
	for _, s := range r.selected() {
		// Compose prefers this policy to `restart`, even if it has no condition.
		hasPolicy, condition := r.setting(s, "deploy.restart_policy") != nil, s.Deploy.RestartPolicy.Condition
		hasAttempts := !slices.Contains([]string{"", "0"}, text(r.setting(s, attempts)))
		hasFinished := len(s.Containers) > 0 && !slices.ContainsFunc(s.Containers, func(c Container) bool { return !c.HasFinished })
		isJob := s.Wanted.IsJob || hasFinished || strings.HasSuffix(text(r.setting(s, "deploy.mode")), "-job")

		policy := s.Restart
		if hasPolicy {
			policy = condition
		}

		switch {
		case hasAttempts && (condition == "any" || condition == "none"):
			severity := Note
			if s.isNew() {
				severity = Refusal
			}
			r.report(severity, s.Name, "cannot use max_attempts with the restart condition %s, which Docker refuses outside Swarm; remove it", condition)
			r.edit(s.Fix(attempts, compose.Remove{}))
		case isJob:
		case strings.HasPrefix(policy, "on-failure"):
			onFailure = append(onFailure, s.Name)
		case condition != "":
		case hasPolicy:
			names = append(names, s.Name)
			edit(s.Fix("deploy.restart_policy.condition", "any"))
			if hasAttempts {
				edit(s.Fix(attempts, compose.Remove{}))
			}
		case s.Restart == "":
			names = append(names, s.Name)
			edit(s.Fix("restart", "unless-stopped"))
		}
	}

	if len(onFailure) > 0 {
		r.report(Note, overlay.Several(onFailure),
			"with the restart policy on-failure, a container that stops cleanly at a reboot stays down; use `restart: unless-stopped` or the condition any, unless it is a task that ends")
	}
	if len(names) > 0 {
		r.report(Note, overlay.Several(names),
			"without a restart policy, a container stays down after a crash or a reboot; add `restart: unless-stopped`, or `restart: \"no\"` to a task that ends")
	}
}
