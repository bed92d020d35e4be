package rollout

import (
	"errors"
	"regexp"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// This file prints each cause once, however many hosts have it.

// heldLine is a line of the plan that waits for the verdict.
type heldLine struct {
	text   string
	isNote bool
}

// holdOutput collects the output until release, which may merge it.
func (r *rollout) holdOutput() (release func(merges func(line string) bool)) {
	var held []heldLine
	progress, note := r.Progress, r.Note
	r.Progress = func(line string) { held = append(held, heldLine{line, false}) }
	r.Note = func(line string) { held = append(held, heldLine{line, true}) }

	return func(merges func(string) bool) {
		r.Progress, r.Note = progress, note
		var lines []string
		for _, line := range held {
			lines = append(lines, line.text)
		}
		for i, text := range mergeHosts(lines, r.hostNames(), merges) {
			if text != "" && held[i].isNote {
				note(text)
			} else if text != "" {
				progress(text)
			}
		}
	}
}

// note is Note for concurrent callers.
func (r *rollout) note(line string) {
	r.printing.Lock()
	defer r.printing.Unlock()
	r.Note(line)
}

func (r *rollout) hostNames() map[string]bool {
	names := map[string]bool{}
	for _, h := range r.hosts {
		names[h.name()] = true
	}
	return names
}

var lineOfHost = regexp.MustCompile(`(?s)^(plan: \S+ on )?([^\s:]+)(: .*)$`)

// mergeHosts gives the first of the lines that differ only in their host all of those hosts, and empties the others.
func mergeHosts(lines []string, isHost map[string]bool, merges func(line string) bool) []string {
	type cause struct{ before, after string }
	merged, first, hosts := slices.Clone(lines), map[cause]int{}, map[cause][]string{}
	for i, line := range lines {
		parts := lineOfHost.FindStringSubmatch(line)
		if parts == nil || !isHost[parts[2]] || !merges(line) {
			continue
		}

		c := cause{parts[1], parts[3]}
		if merged[i] = ""; hosts[c] == nil {
			first[c] = i
		}
		if !slices.Contains(hosts[c], parts[2]) {
			hosts[c] = append(hosts[c], parts[2])
		}
		merged[first[c]] = c.before + overlay.Several(hosts[c]) + c.after
	}
	return merged
}

func always(string) bool { return true }

func isRemark(line string) bool {
	return strings.Contains(line, ": warning: ") || strings.Contains(line, ": note: ")
}

// mergeErrors does the same for joined errors, and keeps their edits.
func (r *rollout) mergeErrors(err error) error {
	all := leavesOf(err)
	var lines []string
	for _, e := range all {
		lines = append(lines, e.Error())
	}

	fixes := fixesIn(err)
	for i, text := range mergeHosts(lines, r.hostNames(), always) {
		if text == "" {
			all[i] = nil
		} else if text != lines[i] {
			all[i], fixes = &Refusal{errors.New(text), fixes}, nil
		}
	}
	return errors.Join(all...)
}

func leavesOf(err error) (leaves []error) {
	joined, isJoined := err.(interface{ Unwrap() []error })
	if !isJoined {
		return slices.DeleteFunc([]error{err}, func(e error) bool { return e == nil })
	}
	for _, inner := range joined.Unwrap() {
		leaves = append(leaves, leavesOf(inner)...)
	}
	return leaves
}
