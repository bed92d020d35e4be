package rollout

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/rollout/compose"
)

// This file decides which configs and secrets go from the client to a host, and compares them with a container's.
// See docs/dev/decisions/0107-a-rollout-is-a-client.md.

// sentFile is a config or a secret that the container gets from the client.
type sentFile struct {
	compose.File
	localFile
	isOnHost  bool // the host has a copy of its own
	isChosen  bool // --send names it, or has done so
	isUnasked bool // it is not chosen, and the host does not get it yet
}

// findFiles fills in s.sent and s.unsendable. The latter matters only if the service has to start.
func (s *service) findFiles(ctx context.Context) error {
	s.sent, s.unsendable = map[string]sentFile{}, map[string]error{}
	if s.host.address.SSH == "" {
		return nil
	}

	for _, f := range s.MountedFiles() {
		local := s.host.snapshot.read(s.host.project.Dir(), f.HostPath)
		if errors.Is(local.err, errOutsideProject) {
			continue
		}
		sent := sentFile{File: f, localFile: local}
		use, useErr := s.useOf(ctx, sent)
		isLacking, err := s.host.lacksFile(f.HostPath)
		if err = cmp.Or(useErr, err); err != nil {
			return err
		}

		sent.isOnHost, sent.isChosen = !isLacking, use.isChosen || slices.Contains(s.host.Send, local.name)
		sent.isUnasked = !sent.isChosen && !use.isSent
		switch err := cmp.Or(local.err, checkOwner(f.Access)); {
		case sent.isOnHost && !sent.isChosen:
			continue
		case err != nil && isLacking:
			s.unsendable[f.Target] = fmt.Errorf("cannot send %s, which this host lacks, because %w", f.HostPath, err)
		case err != nil:
			s.unsendable[f.Target] = fmt.Errorf("cannot send %s in place of the host's own copy, because %w", f.HostPath, err)
		case sent.isUnasked:
			s.unsendable[f.Target] = s.checkCopyOf(ctx, sent, s)
		}
		if s.unsendable[f.Target] == nil {
			s.sent[f.Target] = sent
		}
	}
	return nil
}

// lacksFile reports whether a path is missing on the host, or is the empty directory that Docker creates for a
// missing source. It does not count such a directory if this machine has one too.
func (h *host) lacksFile(path string) (bool, error) {
	exists, err := h.conn.Exists(path)
	if err != nil || !exists {
		return err == nil, err
	}
	return !isLocalDir(path) && h.conn.IsEmptyDir(path), nil
}

func checkOwner(a compose.Access) error {
	for _, id := range []string{a.UID, a.GID} {
		if _, err := strconv.ParseUint(id, 10, 31); id != "" && err != nil {
			return fmt.Errorf("its uid or gid is %q; use a number", id)
		}
	}
	return nil
}

func (s *service) warnAboutIgnoredAccess() {
	for _, f := range s.MountedFiles() {
		if _, isSent := s.sent[f.Target]; !isSent && s.unsendable[f.Target] == nil && f.Access != (compose.Access{}) {
			s.say("warning: uid, gid and mode do not apply to %s, which is the host's file; set them on %s", f.Target, f.HostPath)
		}
	}
}

// sentNames returns the project's files that the service gets on this host.
func (s *service) sentNames() (names []string) {
	for _, f := range s.sent {
		names = append(names, f.name)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// isSentEverywhere reports whether a change of a service's file replaces all of its containers.
func (r *rollout) isSentEverywhere(name, target string) bool {
	mountsHostFile := func(s *service) bool { _, isSent := s.sent[target]; return !isSent }
	return len(r.instances[name]) > 0 && !slices.ContainsFunc(r.instances[name], mountsHostFile)
}

// hasSentFile reports whether a container has a file's content, either from an earlier rollout or from another
// path of the host. No hash is kept, because it would let anyone who sees it guess a short secret.
func (s *service) hasSentFile(ctx context.Context, c dockerContainer, f sentFile) (bool, error) {
	source := bindSourceAt(c.Mounts, f.Target)
	if source == "" || source == f.HostPath || f.isOnHost && !strings.HasSuffix(source, f.chosenSuffix()) {
		return false, nil
	}

	name := pathInFileVolume(c.Mounts, source) // the target may be a symbolic link in the image
	if name == "" {
		if exists, err := s.host.conn.Exists(source); !exists {
			return false, err
		}
		name = f.Target
	}

	header, content, err := s.host.docker.readFile(ctx, c.ID, name)
	if err == nil && header == nil { // the source of another mount may have been deleted
		content, isRead := s.host.docker.cat(ctx, c.ID, f.Target)
		return isRead && bytes.Equal(content, f.content), nil
	}
	if err != nil || !header.FileInfo().Mode().IsRegular() {
		return false, err
	}
	// Only one direction counts, because a Windows client has no executable files.
	lacksExecuteBit := f.isExecutable && f.Mode == nil && header.Mode&0o100 == 0
	return bytes.Equal(content, f.content) && !lacksExecuteBit, nil
}

func bindSourceAt(mounts []dockerMount, target string) string {
	if i := slices.IndexFunc(mounts, func(m dockerMount) bool { return m.Type == "bind" && m.Destination == target }); i >= 0 {
		return mounts[i].Source
	}
	return ""
}

// pathInFileVolume returns where a container sees a host path that is in a volume of sent files, or "".
func pathInFileVolume(mounts []dockerMount, source string) string {
	for _, m := range mounts {
		if rest, isInside := strings.CutPrefix(source, m.Source+"/"); isInside && m.isFileVolume() {
			return path.Join(m.Destination, rest)
		}
	}
	return ""
}

// mountEdits returns the edits of the project for what this host is sent.
func (h *host) mountEdits() []compose.Fix { return nil }
