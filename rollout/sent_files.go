package rollout

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/rollout/compose"
)

// This file decides which configs and secrets go from the client to a host, and compares them with a container's.
// See docs/dev/decisions/0107-a-rollout-is-a-client.md.

// sentFile is a config, a secret or a bind mount that the container may get from the client.
type sentFile struct {
	compose.File
	localFile
	isOnHost  bool // the host has a copy of its own
	isChosen  bool // --send names it, or has done so
	isUnasked bool // it is not chosen, and the host does not get it yet

	// Only for a bind mount:
	isWritable    bool // as the file has it
	isEmptyOnHost bool
	isKept        bool // the tree is what an earlier rollout has sent
}

func (f *sentFile) choose(use fileUse, named []string) {
	f.isChosen = use.isChosen || slices.Contains(named, f.name)
	f.isUnasked = !f.isChosen && !use.isSent
}

// findFiles fills in s.files, s.sent and s.unsendable. The last matters only if the service has to start.
func (s *service) findFiles(ctx context.Context) error {
	s.files, s.sent, s.unsendable = map[string]sentFile{}, map[string]sentFile{}, map[string]error{}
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

		sent.isOnHost, sent.err = !isLacking, cmp.Or(local.err, checkOwner(f.Access))
		sent.choose(use, s.host.Send)
		s.decide(ctx, sent)
	}
	return s.findMounts(ctx)
}

// decide records whether a file is sent, is the host's own, or is a reason not to start the service.
func (s *service) decide(ctx context.Context, f sentFile) {
	s.files[f.Target] = f
	switch {
	case f.isOnHost && !f.isChosen:
		return
	case f.err != nil && !f.isOnHost:
		s.unsendable[f.Target] = fmt.Errorf("cannot send %s, which this host lacks, because %w", f.HostPath, f.err)
	case f.err != nil:
		s.unsendable[f.Target] = fmt.Errorf("cannot send %s in place of the host's own copy, because %w", f.HostPath, f.err)
	case f.isUnasked:
		s.unsendable[f.Target] = s.checkCopyOf(ctx, f, s)
	}
	if s.unsendable[f.Target] == nil {
		s.sent[f.Target] = f
	}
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

	if name := pathInFileVolume(c.Mounts, source); name != "" { // the target may be a symbolic link in the image
		actual, err := s.readSent(ctx, c, name)
		return f.equals(actual), err
	}
	if exists, err := s.host.conn.Exists(source); !exists || f.isMount() {
		return false, err
	}

	header, content, err := s.host.docker.readFile(ctx, c.ID, f.Target)
	if err == nil && header == nil { // the source of another mount may have been deleted
		content, isRead := s.host.docker.cat(ctx, c.ID, f.Target)
		return isRead && bytes.Equal(content, f.content), nil
	}
	return err == nil && f.equals(tree{".": entryOf(header, string(content))}), err
}

// equals allows for a Windows client, which has neither executable nor private files.
func (f sentFile) equals(actual tree) bool {
	if f.isMount() {
		return maps.EqualFunc(actual, f.tree, func(a, b entry) bool {
			return a == b || runtime.GOOS == "windows" && a.kind == b.kind && a.content == b.content
		})
	}
	e := actual["."]
	lacksExecuteBit := f.isExecutable && f.Mode == nil && e.mode&0o100 == 0
	return e.kind == tar.TypeReg && e.content == string(f.content) && !lacksExecuteBit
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
