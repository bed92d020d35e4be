package rollout

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/rollout/compose"
)

// This file applies the rules for relative bind mounts to a host, and compares what is sent with a container's.

// findMounts adds the relative bind mounts to what findFiles has found.
func (s *service) findMounts(ctx context.Context) error {
	binds := s.Binds()
	slices.SortFunc(binds, func(a, b compose.Bind) int { return cmp.Compare(b.Target, a.Target) }) // nested ones first
	for _, b := range binds {
		if b.IsFile || path.Ext(b.Source) == ".sock" || nameIn(s.host.project.Dir(), b.Source) == "" || s.IsAbsolute(ctx, b) {
			continue
		}
		if err := s.findMount(ctx, b); err != nil {
			return err
		}
	}
	return nil
}

func (s *service) findMount(ctx context.Context, b compose.Bind) error {
	h, points := s.host, s.mountPointsIn(b)
	f := sentFile{File: compose.File{Target: b.Target, HostPath: b.Source}, localFile: s.readMount(b, points), isWritable: b.IsData}
	f.err = cmp.Or(s.checkSource(b, f.localFile), f.err)
	use, useErr := s.useOf(ctx, f)
	exists, err := h.conn.Exists(b.Source)
	if err = cmp.Or(useErr, err); err != nil {
		return err
	}

	onHost := hostPath{
		exists: exists, isEmptyDir: exists && h.conn.IsEmptyDir(b.Source),
		isMounted: use.mountsHostPath, wasSent: use.isSent, isFileOnClient: !f.tree.isDir(),
	}
	f.isOnHost, f.isEmptyOnHost = onHost.isCopy(), onHost.isEmptyDir
	f.choose(use, h.Send)
	switch {
	case f.isOnHost && !f.isChosen:
	case f.isMissing && use.isSent:
		f.localFile, f.isKept = s.keptCopy(ctx, b, f.localFile, use), true
	case f.isMissing && f.isChosen:
		f.err = cmp.Or(f.err, errMissing)
	case f.isUnasked && use.mountsHostPath: // sending would replace a container that is otherwise unchanged
		f.err = cmp.Or(f.err, fmt.Errorf("the service still mounts the host's deleted copy; restore it, or switch to this machine's with `%s`", h.switchCommand(f.localFile)))
	}
	if f.err == nil && (!f.isOnHost || f.isChosen) {
		f.tree, f.err = s.withMountPoints(f, points)
	}
	s.decide(ctx, f)
	return nil
}

// mountPointsIn returns the mount points at and below a bind mount's, other than its own.
func (s *service) mountPointsIn(b compose.Bind) []compose.MountPoint {
	points := s.MountPoints()
	for _, target := range slices.Sorted(maps.Keys(s.image.Config.Volumes)) {
		points = append(points, compose.MountPoint{Target: path.Clean(target)})
	}
	return slices.DeleteFunc(points, func(p compose.MountPoint) bool {
		return pathIn(b.Target, p.Target) == "" || p.Target == b.Target && p.Heir == ""
	})
}

func (s *service) readMount(b compose.Bind, points []compose.MountPoint) localFile {
	dir := s.host.project.Dir()
	if b.IsData && isLocalDir(b.Source) { // it is never sent, and may be large
		return localFile{name: nameIn(dir, b.Source), tree: tree{".": emptyDir}}
	}
	var covered []string
	for _, p := range points {
		if p.Heir == "" {
			covered = append(covered, pathIn(b.Target, p.Target))
		}
	}
	return s.host.snapshot.readTree(dir, b.Source, covered)
}

func (s *service) checkSource(b compose.Bind, f localFile) error {
	source := mountSource{mustExist: b.MustExist, writer: s.writerOf(b)}
	if f.err == nil {
		source.isMissing, source.isDir, source.isText, source.isWritable = f.isMissing, f.tree.isDir(), f.tree.isText(), b.IsData
	}
	return source.check()
}

// writerOf returns a service that has a writable mount in the project that overlaps b, or "". A text file does not
// count, because it is sent too.
func (s *service) writerOf(b compose.Bind) string {
	project := s.host.project
	for _, name := range slices.Sorted(maps.Keys(project.Services)) {
		for _, other := range append(project.Services[name].Binds(), project.Services[name].HookBinds()...) {
			overlaps := nameIn(b.Source, other.Source) != "" || nameIn(other.Source, b.Source) != ""
			if !other.IsData || !overlaps || other == b && name == s.Name || nameIn(project.Dir(), other.Source) == "" {
				continue
			}
			if isLocalDir(other.Source) || !s.host.snapshot.readTree(project.Dir(), other.Source, nil).tree.isText() {
				return name
			}
		}
	}
	return ""
}

// keptCopy reads what an earlier rollout has sent of a path that this machine lacks.
func (s *service) keptCopy(ctx context.Context, b compose.Bind, f localFile, use fileUse) localFile {
	kept, err := s.readSent(ctx, use.container, use.sentPath)
	if kept == nil {
		f.err = fmt.Errorf("it does not exist on this machine either, and the copy that was sent cannot be read: %w; deploy from a checkout that has it", cmp.Or(err, fs.ErrNotExist))
		return f
	}
	for _, name := range f.covered {
		kept.empty(name)
	}
	f.tree, f.isMissing, f.err = kept, !kept.hasFilesIn("."), nil
	f.err = s.checkSource(b, f)
	return f
}

// withMountPoints returns a file's tree with the mount points that it lacks.
func (s *service) withMountPoints(f sentFile, points []compose.MountPoint) (tree, error) {
	t := maps.Clone(f.tree)
	for _, p := range points {
		name, point := pathIn(f.Target, p.Target), mountPointDir
		if p.Heir != "" && t.hasFilesIn(name) {
			return t, fmt.Errorf("%s covers %s with another mount, but could still read it under %s; give one of them another target", p.Heir, p.Target, fileVolumesDir)
		}
		if s.mountsFileAt(p) {
			point = emptyFile
		}
		t.addMountPoint(name, point)
	}
	return t, nil
}

func (s *service) mountsFileAt(p compose.MountPoint) bool {
	if f, isSent := s.sent[p.Target]; isSent || p.HostPath == "" {
		return isSent && !f.tree.isDir()
	}
	if exists, _ := s.host.conn.Exists(p.HostPath); exists {
		return s.host.conn.IsFile(p.HostPath)
	}
	return isLocalFile(p.HostPath) // another service is sent it
}

// mountEdits returns the edits of the project for what this host is sent.
func (h *host) mountEdits() (edits []compose.Fix) {
	for _, s := range h.services {
		if targets := s.sentMounts(); len(targets) > 0 {
			edits = append(edits, s.SentFix(targets))
		}
	}
	return edits
}

// sentMounts returns the targets of the bind mounts that are sent.
func (s *service) sentMounts() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.sent)), func(target string) bool { return !s.sent[target].isMount() })
}

// noteMounts prints each finding about a bind mount once, with its hosts.
func (r *rollout) noteMounts() {
	type finding struct {
		text   string
		isRisk bool
	}
	for _, selected := range r.project.Selected {
		hosts := map[finding][]string{}
		for _, s := range r.instances[selected.Name] {
			for _, f := range s.files {
				if text, isRisk := s.findingAbout(f); text != "" {
					hosts[finding{text, isRisk}] = append(hosts[finding{text, isRisk}], s.host.name())
				}
			}
		}
		for _, f := range slices.SortedFunc(maps.Keys(hosts), func(a, b finding) int { return strings.Compare(a.text, b.text) }) {
			text := fmt.Sprintf("on %s, %s", overlay.Several(slices.Compact(hosts[f])), f.text)
			if f.isRisk {
				r.risks = append(r.risks, risk{subject: selected.Name, text: text})
			} else {
				r.Note(selected.Name + ": note: " + text)
			}
		}
	}
}

func (s *service) findingAbout(f sentFile) (text string, isRisk bool) {
	_, isSent := s.sent[f.Target]
	use := s.uses[f.Target]
	switch {
	case !f.isMount() || s.Replicas() == 0:
	case !isSent && f.isOnHost && f.isEmptyOnHost && f.err == nil && f.tree.hasFilesIn("."):
		return fmt.Sprintf("it mounts the host's empty directory in place of this machine's %s; to send that, run `%s`", f.name, s.host.switchCommand(f.localFile)), false
	case !isSent && f.isOnHost && f.isEmptyOnHost && f.err != nil && hasLocalEntries(f.HostPath):
		return fmt.Sprintf("it mounts the host's empty directory in place of this machine's %s, which cannot be sent, because %v", f.name, f.err), false
	case !isSent:
	case f.isMissing:
		return fmt.Sprintf("%s is an empty directory, because %s exists neither there nor on this machine; create it, or remove the mount", f.Target, f.name), false
	case f.isKept:
		return fmt.Sprintf("it keeps the copy of %s that an earlier rollout sent, because this machine lacks that path", f.name), false
	case use.hasSentFiles && !f.tree.hasFilesIn(".") && f.tree.isDir():
		return fmt.Sprintf("it loses the files that an earlier rollout sent, because %s is empty on this machine; delete that directory to keep them", f.name), true
	case f.isWritable:
		return fmt.Sprintf("%s is sent and becomes read-only; add `:ro` if the container only reads it, or else use a named volume or an absolute path", f.name), !use.isSent
	}
	return "", false
}
