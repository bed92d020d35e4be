// Package mismatch compares an object that exists with a request to create it, for --if-not-exists.
// They match if the request could have created the object: a value that heddle allocates matches
// when the request omits it. The package is pure.
package mismatch

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// List holds the differences between an object and a request.
type List []difference

type difference struct {
	text    string // a sentence in terms of the command's flags
	inPlace bool   // an update can remove the difference
}

func (l *List) addf(format string, args ...any) {
	*l = append(*l, difference{text: fmt.Sprintf(format, args...)})
}

func (l List) String() string {
	var texts []string
	for _, d := range l {
		texts = append(texts, d.text)
	}
	return strings.Join(texts, "; ")
}

// Updatable marks the differences that compare adds to l as ones that an update can remove.
func (l *List) Updatable(compare func()) { l.updatableIf(true, compare) }

func (l *List) updatableIf(inPlace bool, compare func()) {
	before := len(*l)
	compare()
	for i := before; i < len(*l); i++ {
		(*l)[i].inPlace = inPlace
	}
}

// Remedy returns the advice to recreate the object, preceded by the advice to update it if that can
// remove all differences.
func (l List) Remedy(update, recreate string) string {
	if slices.ContainsFunc(l, func(d difference) bool { return !d.inPlace }) {
		return recreate
	}
	return update + ", or " + recreate
}

// Err returns an error that names the differences, or nil if there are none. object is a phrase such
// as "network blue".
func (l List) Err(object, remedy string) error {
	if len(l) == 0 {
		return nil
	}
	return overlay.Errorf(overlay.Exists, "%s already exists with different settings: %s; %s",
		object, l, remedy)
}

// Value compares a setting that has a single value.
func Value[T comparable](l *List, setting string, have, want T) {
	if have != want {
		l.addf("%s is %s, not %s", setting, format(have), format(want))
	}
}

// IfGiven is like Value, but the zero value of want matches anything.
func IfGiven[T comparable](l *List, setting string, have, want T) {
	var omitted T
	if want != omitted {
		Value(l, setting, have, want)
	}
}

// Set compares a setting that has several values, regardless of their order.
func Set[T comparable](l *List, setting string, have, want []T) {
	Subset(l, setting, have, want)
	if extra := without(have, want); len(extra) > 0 {
		l.addf("%s also has %s", setting, overlay.Several(extra))
	}
}

// Subset is like Set, but accepts additional values in have.
func Subset[T comparable](l *List, setting string, have, want []T) {
	if missing := without(want, have); len(missing) > 0 {
		l.addf("%s lacks %s", setting, overlay.Several(missing))
	}
}

// Map compares a setting that has key=value pairs.
func Map[T any](l *List, setting string, have, want map[string]T) {
	Set(l, setting, pairs(have), pairs(want))
}

func pairs[T any](m map[string]T) (all []string) {
	for key, value := range m {
		all = append(all, fmt.Sprintf("%s=%v", key, value))
	}
	return all
}

// without returns the values that are not in excluded, as sorted text.
func without[T comparable](values, excluded []T) (rest []string) {
	isExcluded := map[T]bool{}
	for _, v := range excluded {
		isExcluded[v] = true
	}

	for _, v := range values {
		if !isExcluded[v] {
			rest = append(rest, format(v))
		}
	}
	slices.Sort(rest)
	return slices.Compact(rest)
}

func format(v any) string {
	const unset = "unset"
	if address, ok := v.(interface{ IsValid() bool }); ok && !address.IsValid() {
		return unset
	}
	return cmp.Or(fmt.Sprint(v), unset)
}
