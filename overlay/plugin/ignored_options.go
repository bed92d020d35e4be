package plugin

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/internal/spelling"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// LabelIgnored is the endpoint label that lists the keys of the options that heddle does not know.
// They may be meant for another network driver, so they do not keep a container from starting.
const LabelIgnored = "runtime.ignored-options"

// isMeantForHeddle reports whether an unknown key can only be a mistaken option of heddle.
func isMeantForHeddle(key string) bool {
	name := hyphenated(key)
	if strings.HasPrefix(name, "heddle-") {
		return true
	}

	return slices.ContainsFunc(options, func(o Option) bool {
		// A single word, such as "tag", is too common to be claimed.
		isDistinctive := strings.Contains(o.Key, "-")
		return key == o.Flag || isDistinctive && (spelling.IsTypo(name, o.Key) || name == o.Key+"es")
	})
}

// IgnoredOptions returns the value of LabelIgnored for a runtime's options, or "" if all are known.
func IgnoredOptions(values map[string]string, syntax Syntax) string {
	const maxLength = 250 // leaves room in a label for the ellipsis

	var list string
	for _, key := range slices.Sorted(maps.Keys(values)) {
		if _, known := findOption(key, syntax); known {
			continue
		}

		word := fmt.Sprintf("%.60s ", url.PathEscape(key))
		if len(list)+len(word) > maxLength {
			return list + "..."
		}
		list += word
	}
	return strings.TrimSpace(list)
}

// OptionWarnings returns a problem for each endpoint that has options which heddle ignores.
func OptionWarnings(local []overlay.Endpoint) (all []problem.Problem) {
	for _, e := range local {
		keys := strings.Fields(e.Labels[LabelIgnored])
		if len(keys) == 0 {
			continue
		}

		remedy := "correct or remove them"
		if slices.ContainsFunc(keys, isMeantForHeddle) { // an older version has started it
			remedy = "correct or remove them, or its next start fails"
		}
		for i, key := range keys {
			if o, found := NearestOption(key); found {
				keys[i] += " (did you mean " + o.Key + "?)"
			}
		}
		all = append(all, problem.New(problem.IgnoredOption, problem.Subject{}, "container %s has endpoint options that heddle ignores in network %s: %s",
			e.Name, e.NetworkName, strings.Join(keys, ", ")).Fix("%s", remedy))
	}
	return all
}

// CheckSplitList returns an error if Podman has split a list at its commas, which turns the later
// values into keys. Ignoring them could drop a tag that restricts the container.
func CheckSplitList(values map[string]string) error {
	var hasList bool
	var bare []string
	for key, value := range values {
		option, known := findOption(key, DriverOption)
		hasList = hasList || option.isList && value != ""
		if !known && value == "" {
			bare = append(bare, key)
		}
	}

	if !hasList || len(bare) == 0 {
		return nil
	}
	return overlay.Errorf(overlay.Invalid,
		"unknown endpoint option %.60q; separate the values of a list with +, or use one of %s",
		slices.Min(bare), strings.Join(OptionKeys(), ", "))
}
