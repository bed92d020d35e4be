package rollout

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/rollout/compose"
)

// risk is something that loses or splits data, or breaks the application, unless the user intends it (decision 124).
type risk struct {
	subject, text string
	isProgress    bool // it goes to standard output, where scripts may expect it
	hasFix        bool // in rollout.fixes
}

func (r *rollout) warnAboutRisks() {
	for _, risk := range r.risks {
		line := fmt.Sprintf("%s: warning: %s (project %s)", risk.subject, risk.text, r.project.Name)
		if risk.isProgress {
			r.Progress(line)
		} else {
			r.Note(line)
		}
	}
}

// faceRisks returns the refusals, or else gives the user time to interrupt.
func (r *rollout) faceRisks(ctx context.Context, refusals error) error {
	if len(r.risks) > 0 && r.Strict {
		err := errors.New("--strict refuses the risks above; remove them, or omit the flag if you intend them")
		if slices.ContainsFunc(r.risks, func(risk risk) bool { return risk.hasFix }) {
			err = &Refusal{error: err}
		}
		refusals = errors.Join(refusals, err)
	}
	if all := refusalsIn(refusals); len(all) > 0 {
		// One edit should resolve everything, but one that only allows an update must not change other services.
		if slices.ContainsFunc(all, func(r *Refusal) bool { return !r.asksOnlyForOrder() }) {
			all[0].Fixes = append(all[0].Fixes, r.fixes...)
		}
		return refusals
	}

	if len(r.fixes) > 0 {
		r.Suggest(compose.Lines(r.fixes))
	}
	if len(r.risks) == 0 || refusals != nil || r.DryRun || r.RiskPause == 0 {
		return refusals
	}

	r.Note(fmt.Sprintf("continuing in %s; press Ctrl-C unless you intend that", r.RiskPause))
	select {
	case <-ctx.Done():
	case <-time.After(r.RiskPause):
	}
	return ctx.Err()
}

// checkHostLists finds the hosts that get a later file's settings, although that file has other hosts.
func (r *rollout) checkHostLists(ctx context.Context, instances []*service) error {
	first := instances[0]
	listed, isInherited := first.Hosts()
	place := "the service's x-heddle"
	if isInherited {
		place = "x-heddle"
	}

	var hosts []string
	file := ""
	for i, host := range listed {
		at := slices.IndexFunc(instances, func(s *service) bool { return s.host.address == r.placements[s.Name].all[i] })
		if at < 0 {
			continue
		}
		s := instances[at]
		for _, spill := range s.SpillsOnto(host) {
			hosts, file = append(hosts, s.host.name()), r.project.Files[spill.File].Path
			isOthers := func(c container) bool { return c.Change != "" && !r.project.WasAmong(c.files, spill.File) }
			if !spill.IsNamed && slices.ContainsFunc(s.before, isOthers) && s.IsChangedBy(ctx, spill.File) {
				return s.wrap(fmt.Errorf(
					"cannot give it the settings of %[1]s, which has other hosts, because it was deployed here without that file; in %[1]s, write `hosts: !override [...]` in %[2]s, and give a separate environment its own name and networks",
					file, place))
			}
		}
	}

	if len(hosts) > 0 {
		r.risks = append(r.risks, risk{subject: first.Name, text: fmt.Sprintf(
			"%[1]s has other hosts, but an earlier file also puts it on %[2]s; in %[1]s, write `hosts: !override [...]` in %[3]s, with all hosts that you mean",
			file, overlay.Several(slices.Compact(hosts)), place)})
	}
	return nil
}
