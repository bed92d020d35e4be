package main

import (
	"errors"
	"fmt"
	"runtime"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/internal/spelling"
	"github.com/heddle-net/heddle/overlay"
)

// usageError is an invalid command line. Its exit code is 2.
type usageError struct {
	err error
	cmd string // the command whose help the message refers to
}

func (e *usageError) Error() string {
	return strings.TrimSuffix(e.err.Error(), "\n") + "; see " + e.cmd + " --help"
}

func (e *usageError) Unwrap() error { return e.err }

// usage wraps err as a usage error of cmd. It returns nil if err is nil.
func usage(cmd *cobra.Command, err error) error {
	if err == nil {
		return nil
	}
	return &usageError{err: err, cmd: cmd.CommandPath()}
}

func usagef(cmd *cobra.Command, format string, args ...any) error {
	return usage(cmd, fmt.Errorf(format, args...))
}

// unknownCommand returns the error for an unknown subcommand typed[0] of cmd, with suggestions.
func unknownCommand(cmd *cobra.Command, typed []string) error {
	if suggestion := suggestCommands(cmd, typed); len(suggestion) > 0 {
		return usagef(cmd, "unknown command %q (did you mean %s?)", typed[0],
			overlay.Several(suggestion))
	}
	return usagef(cmd, "unknown command %q", typed[0])
}

// exitError ends the process with a specific exit code. If err is nil, nothing is printed.
type exitError struct {
	code int
	err  error
}

func (e *exitError) Error() string { return e.err.Error() }

// failedf returns an error for a command that ran to its end, but found a fault.
func failedf(format string, args ...any) error {
	return &exitError{code: exitFailed, err: fmt.Errorf(format, args...)}
}

// flagError rewrites pflag's errors as usage errors that are easier to read.
func flagError(cmd *cobra.Command, err error) error {
	if cmd.HasSubCommands() && cmd.Flags().NArg() > 0 {
		// The flag belongs to a subcommand that does not exist.
		return unknownCommand(cmd, cmd.Flags().Args())
	}

	if e, ok := errors.AsType[*pflag.ValueRequiredError](err); ok {
		return usagef(cmd, "--%s requires a value", e.GetFlag().Name)
	}
	if e, ok := errors.AsType[*pflag.NotExistError](err); ok && e.GetSpecifiedShortnames() == "" {
		var names []string
		cmd.Flags().VisitAll(func(f *pflag.Flag) { names = append(names, f.Name) })
		if suggestion := spelling.Nearest(e.GetSpecifiedName(), names); suggestion != "" {
			return usagef(cmd, "unknown flag: --%s (did you mean --%s?)", e.GetSpecifiedName(), suggestion)
		}
	}
	if e, ok := errors.AsType[*pflag.InvalidValueError](err); ok {
		return invalidValueError(cmd, e)
	}
	return usage(cmd, err)
}

// invalidValueError returns the usage error for a flag value that could not be parsed.
func invalidValueError(cmd *cobra.Command, err *pflag.InvalidValueError) error {
	if cause, ok := errors.AsType[*overlay.Error](err); ok {
		return usage(cmd, cause)
	}

	f, value := err.GetFlag(), err.GetValue()
	switch kind := f.Value.Type(); {
	case kind == "bool":
		return usagef(cmd, "invalid --%s %q: use true or false", f.Name, value)
	case kind == "duration":
		return usagef(cmd, "invalid --%s %q: expected a duration such as 500ms, 90m or 24h", f.Name, value)
	case kind == "int", kind == "uint16": // pflag does not say why it has failed
		if _, err := strconv.ParseInt(value, 0, 64); !errors.Is(err, strconv.ErrSyntax) {
			return usagef(cmd, "invalid --%s %s: out of range", f.Name, value)
		}
		return usagef(cmd, "invalid --%s %q: expected a number", f.Name, value)
	}
	return usagef(cmd, "invalid --%s %q: %w", f.Name, value, errors.Unwrap(err))
}

// plainSwitches keeps pflag from listing each boolean flag with "[=true|false]".
func plainSwitches(fs *pflag.FlagSet) {
	fs.VisitAll(func(f *pflag.Flag) {
		if f.Value.Type() == "bool" {
			f.Value = struct{ pflag.Value }{f.Value} // hides IsBoolFlag
		}
	})
}

// noArgs, oneArg, someArgs and twoArgs check the number of a command's arguments.
func noArgs(cmd *cobra.Command, args []string) error {
	if len(args) > 0 {
		return usagef(cmd, "%s takes no arguments, but got %q", commandName(cmd), args[0])
	}
	return nil
}

func oneArg(what string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) > 1 {
			return usagef(cmd, "%s takes only one %s, but also got %q", commandName(cmd), what, args[1])
		}
		return someArgs(what)(cmd, args)
	}
}

func someArgs(what string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		for i, a := range args {
			args[i] = strings.TrimSpace(a) // in place, so that the command sees the trimmed values
			if args[i] == "" {
				return usagef(cmd, "%s: %s must not be empty", commandName(cmd), what)
			}
		}
		if len(args) == 0 {
			return usagef(cmd, "%s requires an argument: %s", commandName(cmd), what)
		}
		return nil
	}
}

func twoArgs(first, second string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) != 2 {
			return usagef(cmd, "%s requires two arguments: %s and %s", commandName(cmd), first, second)
		}
		return someArgs(first)(cmd, args)
	}
}

// commandName returns the command's path without the binary's name.
func commandName(cmd *cobra.Command) string {
	return strings.TrimPrefix(cmd.CommandPath(), cmd.Root().Name()+" ")
}

func notLinux(command string) error {
	return overlay.Errorf(overlay.Unsupported,
		"heddle %s is not supported on %s; run it on a Linux host", command, runtime.GOOS)
}
