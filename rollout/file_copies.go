package rollout

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/rollout/hostconn"
)

// This file compares the hosts' own copies of a config, a secret or a bind mount with the client's, which may be one for development.
// See docs/dev/decisions/0107-a-rollout-is-a-client.md.

// fileUse says what a service's containers on one host have for a config, a secret or a bind mount.
type fileUse struct {
	isSent   bool              // one has a sent file
	isChosen bool              // --send has named that file
	digests  map[string]string // of the host's own copies that they mount, by path; "" if one cannot be read

	mountsHostPath bool            // one mounts the host's path that the file names
	hasSentFiles   bool            // see contentTag
	container      dockerContainer // one that has the sent file
	sentPath       string          // where it has it
}

// likeness says how a host's copies compare with the client's file.
type likeness string

const (
	equal     likeness = "does not differ"
	differs   likeness = "differs"
	mayDiffer likeness = "may differ"
)

func compareCopies(digests map[string]string, f localFile) likeness {
	result, local := equal, f.digest()
	for _, digest := range digests {
		if digest == "" {
			result = mayDiffer
		} else if digest != local {
			return differs
		}
	}
	return result
}

// useOf examines the service's containers once, and also those that its placeholders stand for.
func (s *service) useOf(ctx context.Context, f sentFile) (fileUse, error) {
	if use, isKnown := s.uses[f.Target]; isKnown {
		return use, nil
	}

	use := fileUse{digests: map[string]string{}}
	containers, err := s.list(ctx, s.Name)
	for _, c := range containers {
		if c.isPlaceholder() {
			r, recordErr := s.recordOf(ctx, c.ID)
			c.Mounts, err = r.Definition.Mounts, cmp.Or(err, recordErr)
		}
		for _, m := range c.Mounts {
			isChosen := strings.HasSuffix(m.Source, f.chosenSuffix())
			isTagged := strings.Contains(m.Source, f.contentTag())
			isThisFile := m.Destination == f.Target || m.Source == f.HostPath || isChosen || isTagged // the target may have changed
			use.mountsHostPath = use.mountsHostPath || m.Source == f.HostPath
			switch {
			case m.Type != "bind" || !isThisFile || use.digests[m.Source] != "":
			case pathInFileVolume(c.Mounts, m.Source) != "":
				use.isSent, use.isChosen = true, use.isChosen || isChosen
				if !use.hasSentFiles {
					use.hasSentFiles, use.container, use.sentPath = isTagged, c, pathInFileVolume(c.Mounts, m.Source)
				}
			case f.isMount() && f.tree.isDir():
				if digest, isCopy := s.host.digestOfTree(ctx, c, m, f.localFile); isCopy {
					use.digests[m.Source] = digest
				}
			default:
				if digest, isCopy := s.host.digestOfMount(ctx, c, m.Source, m.Destination); isCopy {
					use.digests[m.Source] = digest
				}
			}
		}
	}
	s.uses[f.Target] = use
	return use, err
}

// digestOfMount returns "" if a file that a container mounts cannot be read. The empty directory that Docker creates
// for a missing source is no copy.
func (h *host) digestOfMount(ctx context.Context, c dockerContainer, source, target string) (digest string, isCopy bool) {
	if digest := h.conn.DigestOf(source); digest != "" {
		return digest, true
	}

	exists, _ := h.conn.Exists(source)
	if exists && !c.isPlaceholder() {
		if header, content, err := h.docker.readFile(ctx, c.ID, target); err == nil && header != nil && header.FileInfo().Mode().IsRegular() {
			return hostconn.Digest(content), true
		}
	}
	if content, isRead := h.docker.cat(ctx, c.ID, target); isRead {
		return hostconn.Digest(content), true
	}
	return "", !exists || !h.conn.IsEmptyDir(source)
}

// digestOfTree is like digestOfMount, for a directory. It does not read from a container that mounts a deleted path,
// because Docker would create that path again.
func (h *host) digestOfTree(ctx context.Context, c dockerContainer, m dockerMount, local localFile) (digest string, isCopy bool) {
	isDeleted := func(m dockerMount) bool { exists, _ := h.conn.Exists(m.Source); return !exists && m.Type == "bind" }
	if !isDeleted(m) && h.conn.IsEmptyDir(m.Source) {
		return "", false
	}
	if local.err == nil && !local.isMissing && !c.isPlaceholder() && !slices.ContainsFunc(c.Mounts, isDeleted) {
		if t, _ := h.docker.readTree(ctx, c.ID, m.Destination); t != nil {
			return t.digest(local.covered), true
		}
	}
	return "", true
}

// checkCopyOf returns an error if the host would begin to get a file that differs from a copy that holder mounts.
func (s *service) checkCopyOf(ctx context.Context, f sentFile, holder *service) error {
	held, err := holder.useOf(ctx, f)
	if l := compareCopies(held.digests, f.localFile); err == nil && l != equal {
		where := holder.host.name()
		if holder.host == s.host {
			where = "this host" // the same text on every host
		}
		if f.isMissing {
			return errOnlyElsewhere(f, where)
		}
		return fmt.Errorf("cannot begin to send %s, because it %s from the copy that the service mounts on %s; put the right copy at %s on this host, or switch to this machine's with `%s`",
			f.name, l, where, f.HostPath, s.host.switchCommand(f.localFile))
	}
	return holder.host.wrap(err)
}

func errOnlyElsewhere(f sentFile, where string) error {
	return fmt.Errorf("cannot mount %s as an empty directory, because this machine lacks it but %s has a copy; deploy from a checkout that has it, or copy it to that path on this host", f.HostPath, where)
}

func (r *rollout) switchCommand(f localFile) shell.Raw {
	words := slices.DeleteFunc(slices.Clone(r.Command), func(word string) bool { return word == "--dry-run" })
	return shell.Words(slices.Insert(words, slices.Index(words, "rollout")+1, "--send", f.name)...)
}

// checkCopies compares the files that a host begins to get with the copies on all other hosts. It must be the last
// check, because it may connect to more hosts, which would change the other checks' findings.
func (r *rollout) checkCopies(ctx context.Context) (problems []error) {
	for _, name := range r.Send {
		if _, isKnown := r.projectFiles()[name]; !isKnown {
			problems = append(problems, fmt.Errorf("invalid --send %q: expected the path of a config, a secret or a bind mount for a remote host, relative to %s", name, r.project.Dir()))
		}
	}

	connect := sync.OnceFunc(func() {
		if err := r.connectToAll(ctx); err != nil {
			r.Note(fmt.Sprintf("note: the files to send were not compared with the copies of every host: %v", err))
		}
	})
	results := map[[2]string]error{} // by service and target, because all hosts get the same content
	for _, s := range r.services() {
		for _, target := range slices.Sorted(maps.Keys(s.sent)) {
			f, key := s.sent[target], [2]string{s.Name, target}
			if !f.isUnasked || !s.creates() {
				continue
			}
			if placed := r.placements[s.Name]; len(placed.targeted) < len(placed.all) {
				connect()
			}
			if _, isCompared := results[key]; !isCompared {
				results[key] = s.checkOtherHosts(ctx, f)
			}
			problems = append(problems, s.wrap(results[key]))
		}
	}
	return problems
}

func (s *service) checkOtherHosts(ctx context.Context, f sentFile) error {
	r := s.host.rollout
	for _, h := range r.hosts {
		if f.isMissing && h.hasCopyOf(ctx, f) {
			return errOnlyElsewhere(f, h.name())
		}
		if err := s.checkCopyOf(ctx, f, cmp.Or(h.service(s.Name), newService(s.Service, h))); err != nil {
			return err
		}
	}

	sightings := r.sightings()
	if i := slices.IndexFunc(sightings, func(c sighting) bool { return c.Service == s.Name && c.host == nil }); i >= 0 {
		r.Note(fmt.Sprintf("%s: note: the rollout sends this machine's copy, but %s on %s may use another copy; include that host to compare them",
			f.name, s.Name, sightings[i].Host))
	}
	return nil
}

// hasCopyOf reports whether the host has files of a bind mount, either its own or sent ones.
func (h *host) hasCopyOf(ctx context.Context, f sentFile) bool {
	return h.contentOf(ctx, f.HostPath) == hostconn.SomeData || slices.ContainsFunc(h.found, func(c listedContainer) bool {
		return slices.ContainsFunc(c.Mounts, func(m dockerMount) bool { return strings.Contains(m.Source, f.contentTag()) })
	})
}

// projectFiles returns the files that the services have on remote hosts, by name.
func (r *rollout) projectFiles() map[string]localFile {
	files := map[string]localFile{}
	for _, s := range r.services() {
		for _, f := range s.files {
			files[f.name] = f.localFile
		}
	}
	return files
}

// noteCopies says which copy of a file each host uses, unless all are equal to the client's.
func (r *rollout) noteCopies() {
	r.noteMounts()
	files := r.projectFiles()
	for _, file := range slices.Sorted(maps.Keys(files)) {
		local, hosts := files[file], map[string][]string{} // by the copy that they use
		for _, h := range r.hosts {
			users := h.usersOf(file)
			for used, services := range users {
				name := h.name()
				if len(users) > 1 {
					name += " (" + strings.Join(services, ", ") + ")"
				}
				hosts[used] = append(hosts[used], name)
			}
		}
		if hosts[ownCopy(differs)] == nil && hosts[ownCopy(mayDiffer)] == nil {
			continue
		}

		var uses []string
		for _, used := range slices.Sorted(maps.Keys(hosts)) {
			uses = append(uses, fmt.Sprintf("on %s, %s", strings.Join(hosts[used], ", "), used))
		}
		r.Note(fmt.Sprintf("%s: note: %s; to switch to this machine's, run `%s`", local.name, strings.Join(uses, "; "), r.switchCommand(local)))
	}
}

// usersOf returns the host's services that mount a file, by the copy that they use.
func (h *host) usersOf(name string) map[string][]string {
	users := map[string][]string{}
	for _, s := range h.services {
		for _, target := range slices.Sorted(maps.Keys(s.files)) {
			if f := s.files[target]; f.name == name && f.isComparable() && s.Replicas() > 0 {
				used := s.describeCopy(f)
				users[used] = append(users[used], s.Name)
				break
			}
		}
	}
	return users
}

// isComparable excludes a host's data, which the client's copy must not replace, and what noteMounts reports.
func (f sentFile) isComparable() bool {
	return f.err == nil && !f.isMissing && !f.isKept && (!f.isOnHost || f.isChosen || !f.isWritable && !f.isEmptyOnHost)
}

// describeCopy says which copy of a file the service has after the rollout.
func (s *service) describeCopy(f sentFile) string {
	if _, isSent := s.sent[f.Target]; isSent {
		return "a rollout sends this machine's copy"
	}
	digests := s.uses[f.Target].digests
	if s.unsendable[f.Target] == nil {
		digests = map[string]string{f.HostPath: cmp.Or(digests[f.HostPath], s.host.conn.DigestOf(f.HostPath))}
	}
	return ownCopy(compareCopies(digests, f.localFile))
}

func ownCopy(l likeness) string {
	return "containers mount the host's own copy, which " + string(l) + " from this machine's"
}
