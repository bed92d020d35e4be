package main

import (
	"net/netip"
	"strings"

	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/overlay"
)

// flagValue is a flag whose text a function understands. It implements pflag.Value.
type flagValue struct {
	set  func(text string) error
	kind string // shown in the help as the value's place
	text string
	// replacedKeys is nil unless the flag accepts several values.
	replacedKeys func() []string
}

func (f *flagValue) String() string { return f.text }
func (f *flagValue) Type() string   { return f.kind }

func (f *flagValue) Set(s string) error {
	err := f.set(s)
	if err == nil {
		f.text = s
	}
	return err
}

// parsed adds a flag with one value, whose text counts as it is. parse is given the flag's name
// for its message.
func parsed[T any](
	fs *pflag.FlagSet, to *T, name, kind, help string, parse func(option, s string) (T, error),
) {
	fs.Var(&flagValue{kind: kind, set: func(s string) (err error) {
		*to, err = parse("--"+name, s)
		return err
	}}, name, help)
}

// word adds a flag for an address, a name or the like. Blanks around it, as copied tables have
// them, don't count.
func word[T any](
	fs *pflag.FlagSet, to *T, name, kind, help string, parse func(option, s string) (T, error),
) {
	parsed(fs, to, name, kind, help, trimmed(parse))
}

// trimmed returns a parser that ignores white space around the value.
func trimmed[T any](parse func(option, s string) (T, error)) func(option, s string) (T, error) {
	return func(option, s string) (T, error) { return parse(option, strings.TrimSpace(s)) }
}

// wordList adds a flag for several of them: behind commas, or each in a flag of its own.
func wordList[T any](
	fs *pflag.FlagSet, to *[]T, name, kind, help string, parse func(option, s string) (T, error),
) {
	fs.Var(&flagValue{kind: kind, replacedKeys: replacedKeys(name, to), set: func(s string) error {
		all, err := each(parse)("--"+name, s)
		*to = append(*to, all...)
		return err
	}}, name, help+" (may be repeated)")
}

// each reads a list with commas, and blanks around them.
func each[T any](
	parse func(option, text string) (T, error),
) func(option, text string) ([]T, error) {
	return func(option, text string) (all []T, err error) {
		for part := range strings.SplitSeq(text, ",") {
			one, err := parse(option, strings.TrimSpace(part))
			if err != nil {
				return nil, err
			}
			all = append(all, one)
		}
		return all, nil
	}
}

// repeated adds a flag that may stand several times, with texts that count as they are.
func repeated[T any](
	fs *pflag.FlagSet, to *[]T, name, kind, help string, parse func(option, s string) (T, error),
) {
	repeatedP(fs, to, name, "", kind, help, parse)
}

// repeatedP is repeated with a letter for short.
func repeatedP[T any](
	fs *pflag.FlagSet, to *[]T, name, letter, kind, help string,
	parse func(option, s string) (T, error),
) {
	fs.VarP(&flagValue{kind: kind, replacedKeys: replacedKeys(name, to), set: func(s string) error {
		v, err := parse("--"+name, s)
		*to = append(*to, v)
		return err
	}}, name, letter, help+" (may be repeated)")
}

// pair is a k=v.
type pair[T any] struct {
	key   string
	value T
}

func parseLabel(_, s string) (pair[string], error) {
	k, v, _ := strings.Cut(s, "=")
	return pair[string]{k, v}, nil
}

// parseOption takes Docker's `-o encrypted` too, which has no value.
func parseOption(option, s string) (pair[string], error) {
	k, v, ok := strings.Cut(s, "=")
	if !ok && k != encryptedOption || k == "" {
		return pair[string]{}, overlay.Errorf(overlay.Invalid,
			"%s %q is no option; write it as mtu=1400", option, s)
	}
	return pair[string]{k, v}, nil
}

func parseAux(option, s string) (pair[netip.Addr], error) {
	k, v, ok := strings.Cut(s, "=")
	if !ok || k == "" {
		return pair[netip.Addr]{}, overlay.Errorf(overlay.Invalid,
			"%s %q has no name; write it as router=10.20.0.9", option, s)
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
		err = overlay.Errorf(overlay.Invalid, "%s %w", option, err)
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
	return "", overlay.Errorf(overlay.Invalid, "%s %q is unknown; use manager or worker", option, s)
}

func parseAvailability(option, s string) (overlay.Availability, error) {
	switch a := overlay.Availability(s); a {
	case overlay.Active, overlay.Pause, overlay.Drain:
		return a, nil
	}
	return "", overlay.Errorf(overlay.Invalid, "%s %q is unknown; use active, pause or drain",
		option, s)
}

// nonEmpty takes any text but none: an empty one is mostly a shell variable not set.
func nonEmpty(option, s string) (string, error) {
	if s == "" {
		return "", overlay.Errorf(overlay.Invalid, "%s is empty; give it a value or leave it out",
			option)
	}
	return s, nil
}
