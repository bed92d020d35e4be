package rollout

import (
	"context"
	"fmt"
	"os"
	"path"
	"path/filepath"

	"github.com/heddle-net/heddle/rollout/compose"
	"github.com/heddle-net/heddle/rollout/hostconn"
)

// This file checks the bind mounts, whose paths Compose resolves on the client.

func (s *service) checkBinds(ctx context.Context) (problems []error) {
	if s.host.address.SSH == "" {
		return nil
	}
	for _, b := range s.Binds() {
		err := s.checkMovedData(ctx, b)
		if err == nil {
			err = s.checkExists(ctx, b)
		}
		problems = append(problems, err)
	}
	return problems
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
		return err
	}
	s.say("warning: %v", err)
	return nil
}

// previousSource returns the volume or path that a container has in place of a bind mount, or "".
func (s *service) previousSource(b compose.Bind) string {
	for _, c := range s.before {
		for _, m := range c.mounts {
			if m.isStorage() && m.Destination == b.Target && m.origin() != path.Clean(b.Source) {
				return m.origin()
			}
		}
	}
	return ""
}

// checkExists refuses to mount files that only this machine has. Docker would create empty directories.
func (s *service) checkExists(ctx context.Context, b compose.Bind) error {
	isOnHost, err := s.host.conn.Exists(b.Source)
	if err != nil {
		return err
	}
	info, statErr := os.Stat(b.Source)
	relative, _ := filepath.Rel(s.host.ProjectDir, b.Source)
	isInProject := filepath.IsLocal(relative)
	isDataDir := b.IsData && (statErr != nil || info.IsDir())

	isOnlyHere := !isOnHost && (statErr == nil || isInProject || b.IsFile)
	if isOnlyHere && (!isDataDir || !s.IsAbsolute(ctx, b)) {
		return fmt.Errorf(
			"cannot mount %s, which does not exist on this host; copy it there, or use a volume, an absolute path for data, a config with `content` or a secret with `environment`",
			b.Source)
	}
	if isInProject || isOnlyHere {
		s.say("warning: it mounts the host's %s, not this machine's", b.Source)
	}
	return nil
}
