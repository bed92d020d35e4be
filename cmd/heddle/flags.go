package main

import (
	"net/netip"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/internal/duration"
	"github.com/heddle-net/heddle/overlay"
)

// flagValue implements pflag.Value with a parse function.
type flagValue struct {
	set  func(text string) error
	kind string // the value's placeholder in the help
	text string
	// replacedKeys is nil unless the flag accepts several values.
	replacedKeys func() []string
}

func (f *flagValue) String() string { return f.text }
func (f *flagValue) Type() string   { return f.kind }

func (f *flagValue) Set(s string) error {
	if err := f.set(s); err != nil {
		return err
	}
	f.text = s
	return nil
}

// valueFlag adds a single-value flag whose text is passed to parse unchanged. parse also receives
// the flag's name, for error messages.
func valueFlag[T any](
	fs *pflag.FlagSet, to *T, name, kind, help string, parse func(option, s string) (T, error),
) {
	valueFlagP(fs, to, name, "", kind, help, parse)
}

// valueFlagP is like valueFlag but takes a shorthand letter.
func valueFlagP[T any](
	fs *pflag.FlagSet, to *T, name, letter, kind, help string,
	parse func(option, s string) (T, error),
) {
	set := func(s string) (err error) {
		*to, err = parse("--"+name, s)
		return err
	}
	fs.VarP(&flagValue{kind: kind, set: set}, name, letter, help)
}

// trimmedFlag is like valueFlag but ignores white space around the value, which is common in
// addresses and names copied from a table.
func trimmedFlag[T any](
	fs *pflag.FlagSet, to *T, name, kind, help string, parse func(option, s string) (T, error),
) {
	valueFlag(fs, to, name, kind, help, trimmed(parse))
}

// trimmed returns a parser that ignores white space around the value.
func trimmed[T any](parse func(option, s string) (T, error)) func(option, s string) (T, error) {
	return func(option, s string) (T, error) { return parse(option, strings.TrimSpace(s)) }
}

// durationFlag adds a flag for a duration whose range is checked later.
func durationFlag(fs *pflag.FlagSet, to *time.Duration, name, help string) {
	trimmedFlag(fs, to, name, "duration", help, func(_, s string) (time.Duration, error) { return duration.Parse(s) })
}

// listFlag adds a repeatable flag that also accepts comma-separated values.
func listFlag[T any](
	fs *pflag.FlagSet, to *[]T, name, kind, help string, parse func(option, s string) (T, error),
) {
	set := func(s string) error {
		values, err := commaList(parse)("--"+name, s)
		*to = append(*to, values...)
		return err
	}
	value := &flagValue{kind: kind, set: set, replacedKeys: replacedKeys(name, to)}
	fs.Var(value, name, help+" (may be repeated)")
}

// commaList returns a parser for a comma-separated list. It trims white space from the elements.
func commaList[T any](
	parse func(option, text string) (T, error),
) func(option, text string) ([]T, error) {
	return func(option, text string) (all []T, err error) {
		for part := range strings.SplitSeq(text, ",") {
			value, err := parse(option, strings.TrimSpace(part))
			if err != nil {
				return nil, err
			}
			all = append(all, value)
		}
		return all, nil
	}
}

// repeatedFlag adds a repeatable flag whose values are passed to parse unchanged.
func repeatedFlag[T any](
	fs *pflag.FlagSet, to *[]T, name, kind, help string, parse func(option, s string) (T, error),
) {
	repeatedFlagP(fs, to, name, "", kind, help, parse)
}

// repeatedFlagP is like repeatedFlag but takes a shorthand letter.
func repeatedFlagP[T any](
	fs *pflag.FlagSet, to *[]T, name, letter, kind, help string,
	parse func(option, s string) (T, error),
) {
	set := func(s string) error {
		v, err := parse("--"+name, s)
		*to = append(*to, v)
		return err
	}
	value := &flagValue{kind: kind, set: set, replacedKeys: replacedKeys(name, to)}
	fs.VarP(value, name, letter, help+" (may be repeated)")
}

// addAlias makes --alias another name for an existing flag, and mentions it in the flag's help.
func addAlias(fs *pflag.FlagSet, name, alias string) {
	fs.Lookup(name).Usage += " (alias --" + alias + ")"
	next := fs.GetNormalizeFunc()
	fs.SetNormalizeFunc(func(fs *pflag.FlagSet, given string) pflag.NormalizedName {
		if given == alias {
			given = name
		}
		return next(fs, given)
	})
}

// pair is a parsed key=value argument.
type pair[T any] struct {
	key   string
	value T
}

func parseLabel(_, s string) (pair[string], error) {
	k, v, _ := strings.Cut(s, "=")
	return pair[string]{k, v}, nil
}

// parseOption parses key=value. It also accepts Docker's `-o encrypted`, which has no value.
func parseOption(option, s string) (pair[string], error) {
	k, v, hasValue := strings.Cut(s, "=")
	needsValue := k != encryptedOption && k != overlay.OptionMulticast
	if k == "" || (needsValue && !hasValue) {
		return pair[string]{}, overlay.Errorf(overlay.Invalid,
			"invalid %s %q: expected key=value, such as mtu=1400", option, s)
	}
	return pair[string]{k, v}, nil
}

func parseAux(option, s string) (pair[netip.Addr], error) {
	k, v, ok := strings.Cut(s, "=")
	if !ok || k == "" {
		return pair[netip.Addr]{}, overlay.Errorf(overlay.Invalid,
			"invalid %s %q: expected name=ip, such as router=10.20.0.9", option, s)
	}
	a, err := overlay.ParseAddr(option, v)
	return pair[netip.Addr]{k, a}, err
}

func toMap[T any](pairs []pair[T]) map[string]T {
	if len(pairs) == 0 {
		return nil
	}
	m := map[string]T{}
	for _, p := range pairs {
		m[p.key] = p.value
	}
	return m
}

func parseMAC(option, s string) (overlay.MAC, error) {
	m, err := overlay.ParseMAC(s)
	if err != nil {
		err = overlay.Errorf(overlay.Invalid, "%s: %w", option, err)
	}
	return m, err
}

func parseName(what string) func(option, s string) (string, error) {
	return func(_, s string) (string, error) { return s, overlay.ValidateName(what, s) }
}

func parseRole(option, s string) (overlay.Role, error) {
	switch r := overlay.Role(s); r {
	case overlay.Manager, overlay.Worker:
		return r, nil
	}
	return "", overlay.Errorf(overlay.Invalid, "invalid %s %q: use manager or worker", option, s)
}

func parseAvailability(option, s string) (overlay.Availability, error) {
	switch a := overlay.Availability(s); a {
	case overlay.Active, overlay.Pause, overlay.Drain:
		return a, nil
	}
	return "", overlay.Errorf(overlay.Invalid, "invalid %s %q: use active, pause or drain",
		option, s)
}

// nonEmpty rejects an empty value, which usually comes from an unset shell variable.
func nonEmpty(option, s string) (string, error) {
	if s == "" {
		return "", overlay.Errorf(overlay.Invalid, "%s is empty; give it a value or omit it",
			option)
	}
	return s, nil
}
