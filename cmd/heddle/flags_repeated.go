package main

import (
	"reflect"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// warnAboutRepeatedFlags makes every command warn when a later flag value replaces one. It is
// not an error, because scripts override a default by appending the flag again.
func (c *cli) warnAboutRepeatedFlags(root *cobra.Command, line []string) {
	next := root.PersistentPreRun
	root.PersistentPreRun = func(cmd *cobra.Command, args []string) {
		if _, rest, err := root.Find(line); err == nil && !cmd.DisableFlagParsing {
			for _, name := range replacedFlags(cmd.Flags(), rest) {
				c.warnRepeated(name)
			}
		}
		next(cmd, args)
	}
}

// warnRepeated does not print the values, because they may be secrets.
func (c *cli) warnRepeated(flag string) {
	c.note("warning: --%s was given more than once; only the last value is used", flag)
}

// replacedFlags returns the flags of an already parsed command line that lost a value: "ip" for a
// single-value flag, and "label tier" for one key of a key=value flag.
func replacedFlags(fs *pflag.FlagSet, args []string) (names []string) {
	last := map[string]string{}
	_ = fs.ParseAll(args, func(f *pflag.Flag, value string) error { // sets no values
		previous, seen := last[f.Name]
		last[f.Name] = value

		v, ok := f.Value.(*flagValue)
		isList := ok && v.replacedKeys != nil
		switch {
		case isList && !seen:
			for _, key := range v.replacedKeys() {
				names = append(names, f.Name+" "+key)
			}
		case !isList && seen && previous != value && !slices.Contains(names, f.Name):
			names = append(names, f.Name)
		}
		return nil
	})
	return names
}

// mapEntry is an element of a list flag that is stored in a map.
type mapEntry interface{ mapKey() string }

func (p pair[T]) mapKey() string { return p.key }

// replacedKeys returns a function that lists the keys that have different values in a list flag.
func replacedKeys[T any](flag string, list *[]T) func() []string {
	return func() (keys []string) {
		if flag == "filter" {
			return nil // filters with the same key are alternatives
		}

		last := map[string]T{}
		for _, v := range *list {
			entry, ok := any(v).(mapEntry)
			if !ok {
				return nil
			}

			key := entry.mapKey()
			previous, seen := last[key]
			if seen && !reflect.DeepEqual(previous, v) && !slices.Contains(keys, key) {
				keys = append(keys, key)
			}
			last[key] = v
		}
		return keys
	}
}
