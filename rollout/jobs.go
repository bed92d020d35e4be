package rollout

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"slices"

	"github.com/heddle-net/heddle/rollout/compose"
)

// This file decides about the jobs that have not changed as far as Compose can see.

// replacedAwaiter returns a service that awaits the job and is replaced, or "".
func (r *rollout) replacedAwaiter(job *compose.Service) string {
	for _, awaiter := range job.Awaiters() {
		if slices.ContainsFunc(r.instances[awaiter.Name], func(s *service) bool { return s.isReplaced }) {
			return awaiter.Name
		}
	}
	return ""
}

// markReruns marks the jobs with `rerun: true` as changed if they are due, and reports whether any is.
func (r *rollout) markReruns() (anyIsDue bool) {
	for _, s := range r.services() {
		if s.Rerun == nil || !*s.Rerun {
			continue
		}
		if awaiter := r.replacedAwaiter(s.Service); awaiter != "" {
			for id, change := range s.changes {
				s.changes[id], anyIsDue = cmp.Or(change, "new "+awaiter), true
			}
		}
	}
	return anyIsDue
}

// checkSkippedJobs finds the jobs that may have new work, but do not run before a service that awaits them.
func (r *rollout) checkSkippedJobs() {
	for _, name := range slices.Sorted(maps.Keys(r.project.Services)) {
		job, instances := r.project.Services[name], r.instances[name]
		mayHaveWork := slices.ContainsFunc(job.Binds(), func(b compose.Bind) bool {
			return path.Ext(b.Source) != ".sock" && path.Dir(b.Target) != "/run/secrets" && !r.isSentEverywhere(name, b.Target)
		})
		if !*cmp.Or(job.Rerun, &mayHaveWork) || job.Replicas() == 0 {
			continue
		}

		switch awaiter := r.replacedAwaiter(job); {
		case awaiter == "":
		case len(instances) == 0:
			r.risks = append(r.risks, risk{subject: name, text: fmt.Sprintf(
				"%s awaits this job and is replaced, but the command omits the job or its host; include them, with `x-heddle: {rerun: true}` in the job",
				awaiter)})
		case slices.ContainsFunc(instances, func(s *service) bool { return len(s.steps) == 0 }):
			r.risks = append(r.risks, risk{subject: name, text: fmt.Sprintf(
				"%s awaits this job and is replaced, but the job is skipped, although its bind mount may have new files; give it `x-heddle: {rerun: true}` to run it before each replacement, or `rerun: false` to run it only when it has changed",
				awaiter)})
		}
	}
}
