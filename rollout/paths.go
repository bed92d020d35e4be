package rollout

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path"
	"slices"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/rollout/compose"
	"github.com/heddle-net/heddle/rollout/hostconn"
)

// This file checks the bind mounts, whose paths Compose resolves on the client.

func (s *service) checkBinds(ctx context.Context) (problems []error) {
	s.warnAboutIgnoredAccess()
	if s.host.address.SSH == "" {
		return nil
	}
	for _, b := range s.Binds() {
		if _, isSent := s.sent[b.Target]; isSent {
			continue
		}
		err := cmp.Or(s.checkMovedData(ctx, b), s.unsendable[b.Target])
		if err == nil {
			err = s.checkExists(ctx, b)
		}
		problems = append(problems, err)
	}
	return problems
}

// checkHookBinds refuses to run a pre_start hook without its files. It prints a note instead if this rollout
// runs no hook, or if the service already runs that way.
func (s *service) checkHookBinds(ctx context.Context) (problems []error) {
	if s.host.address.SSH == "" {
		return nil
	}
	for _, b := range s.HookBinds() {
		isLacking, err := s.lacksSource(ctx, b)
		isEmpty := hasLocalEntries(b.Source) && nameIn(s.host.project.Dir(), b.Source) != "" && s.host.conn.IsEmptyDir(b.Source)
		switch {
		case err != nil:
			problems = append(problems, err)
		case isLacking && s.startsAny() && !s.hadCreatedSource(b):
			problems = append(problems, fmt.Errorf(
				"cannot mount %s in its pre_start hook, because this host lacks it; copy it there, use a volume or an absolute path for data, or move it to the service's `volumes`, `configs` or `secrets`, which a rollout sends and the hook inherits", b.Source))
		case isLacking || isEmpty:
			s.host.Note(fmt.Sprintf("%s: %s: note: its pre_start hook finds nothing in %s, because this host lacks the files of %s; copy them there, or put them into the image",
				s.host.name(), s.Name, b.Target, b.Source))
		}
	}
	return problems
}

// hadCreatedSource reports whether Docker has created a hook's source for one of the service's containers, which
// another checkout may have deployed. A hook may have written to it since.
func (s *service) hadCreatedSource(b compose.Bind) bool {
	name := nameIn(s.host.project.Dir(), b.Source)
	return slices.ContainsFunc(s.host.found, func(c listedContainer) bool {
		if c.Labels[composelabel.Service] != s.Name {
			return false
		}
		source := b.Source
		if name != "" {
			source = path.Join(c.Labels[composelabel.WorkingDir], name)
		}
		exists, _ := s.host.conn.Exists(source)
		return exists && (b.IsData || s.host.conn.IsEmptyDir(source))
	})
}

// checkMovedData refuses to take a service from its data only because this machine has other directories.
func (s *service) checkMovedData(ctx context.Context, b compose.Bind) error {
	previous := s.previousSource(b)
	if previous == "" || !b.IsData || s.IsAbsolute(ctx, b) || s.host.contentOf(ctx, previous) == hostconn.NoData {
		return nil
	}

	content := s.host.conn.ContentOf(b.Source)
	condition := map[hostconn.Content]string{
		hostconn.NoData: "is missing or empty", hostconn.Unknown: "may be empty", hostconn.SomeData: "has other files",
	}[content]
	err := fmt.Errorf(
		"the mount at %s would move from its data in %s to %s, which was resolved on this machine and %s on the host; write the path that you mean as an absolute path, which is always accepted",
		b.Target, previous, b.Source, condition)
	if content != hostconn.SomeData && s.wanted().OwnsData() {
		if !path.IsAbs(previous) {
			return err
		}
		// An entry replaces an earlier one with the same target.
		return &Refusal{err, []compose.Fix{s.Fix("volumes", []string{compose.Literal(previous + ":" + b.Target)})}}
	}
	s.say("warning: %v", err)
	return nil
}

// previousSource returns the volume or path that a container has in place of a bind mount, or "".
func (s *service) previousSource(b compose.Bind) string {
	for _, c := range s.before {
		for _, m := range c.mounts {
			if m.isStorage() && m.Destination == b.Target && m.origin() != path.Clean(b.Source) && pathInFileVolume(c.mounts, m.Source) == "" {
				return m.origin()
			}
		}
	}
	return ""
}

// checkExists refuses to mount files that only this machine has. Docker would create empty directories.
func (s *service) checkExists(ctx context.Context, b compose.Bind) error {
	isRefused, err := s.lacksSource(ctx, b)
	if err != nil {
		return err
	}
	if isRefused {
		return fmt.Errorf(
			"cannot mount %s, which does not exist on this host; copy it there, use a named volume or an absolute path for data, or give a relative path inside the project's directory, which a rollout sends", b.Source)
	}

	isConfusable := nameIn(s.host.project.Dir(), b.Source) != ""
	if _, statErr := os.Stat(b.Source); statErr == nil && !isConfusable {
		isOnHost, _ := s.host.conn.Exists(b.Source)
		isConfusable = !isOnHost
	}
	if isConfusable {
		s.say("warning: it mounts the host's %s, not this machine's", b.Source)
	}
	return nil
}

// lacksSource reports whether the host lacks a path, other than one that Docker is meant to create.
func (s *service) lacksSource(ctx context.Context, b compose.Bind) (bool, error) {
	info, statErr := os.Stat(b.Source)
	isInProject := nameIn(s.host.project.Dir(), b.Source) != ""
	// A container that has an empty directory in place of the file has shown that it runs without it.
	runsWithIt := slices.ContainsFunc(s.before, func(c container) bool {
		return c.isServer() && slices.ContainsFunc(c.mounts, func(m dockerMount) bool { return m.Source == path.Clean(b.Source) })
	})
	if isInProject && statErr == nil && info.Mode().IsRegular() && !runsWithIt {
		return s.host.lacksFile(b.Source)
	}

	isOnHost, err := s.host.conn.Exists(b.Source)
	isOnlyHere := err == nil && !isOnHost && (statErr == nil || isInProject || b.IsFile)
	isDataDir := b.IsData && (statErr != nil || info.IsDir())
	return isOnlyHere && (!isDataDir || !s.IsAbsolute(ctx, b)), err
}
