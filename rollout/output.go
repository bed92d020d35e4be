package rollout

import (
	"errors"
	"regexp"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// This file prints each cause once, however many hosts and services have it.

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
		for i, text := range merge(lines, lineOfHost, r.hostNames(), merges) {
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

// These find the subject of a line.
var (
	lineOfHost    = regexp.MustCompile(`(?s)^(plan: \S+ on )?([^\s:]+)(: .*)$`)
	lineOfService = regexp.MustCompile(`(?s)^([^:]+: )?([^\s:]+)(: .*)$`)
)

// merge gives the first of the lines that differ only in their subject all of those subjects, and empties the others.
func merge(lines []string, pattern *regexp.Regexp, isSubject map[string]bool, merges func(line string) bool) []string {
	type cause struct{ before, after string }
	merged, first, subjects := slices.Clone(lines), map[cause]int{}, map[cause][]string{}
	for i, line := range lines {
		parts := pattern.FindStringSubmatch(line)
		if parts == nil || !isSubject[parts[2]] || !merges(line) {
			continue
		}

		c := cause{parts[1], parts[3]}
		if merged[i] = ""; subjects[c] == nil {
			first[c] = i
		}
		if !slices.Contains(subjects[c], parts[2]) {
			subjects[c] = append(subjects[c], parts[2])
		}
		merged[first[c]] = c.before + overlay.Several(subjects[c]) + c.after
	}
	return merged
}

func always(string) bool { return true }

func isRemark(line string) bool {
	return strings.Contains(line, ": warning: ") || strings.Contains(line, ": note: ")
}

// mergeErrors merges joined errors by host and then by service, and keeps their edits.
func (r *rollout) mergeErrors(err error) error {
	all := leavesOf(err)
	var lines []string
	for _, e := range all {
		lines = append(lines, e.Error())
	}

	isService := map[string]bool{}
	for name := range r.placements {
		isService[name] = true
	}

	fixes := fixesIn(err)
	for i, text := range merge(merge(lines, lineOfHost, r.hostNames(), always), lineOfService, isService, always) {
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
