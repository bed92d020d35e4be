package rollout

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/heddle-net/heddle/rollout/compose"
)

// This file stores the sent files in an anonymous volume, from which a container mounts each of them.

const (
	// labelSentFiles marks the volumes and their carriers. Its value is the project.
	labelSentFiles = "heddle-rollout.files"
	// fileVolumesDir is where a container mounts the whole volume, which keeps Docker from pruning it.
	fileVolumesDir = "/.heddle-files"
	// privateDir, in the volume, is open only to root, whatever the modes of the files and of Docker's directories.
	privateDir = "files"
)

func (m dockerMount) isFileVolume() bool { return path.Dir(m.Destination) == fileVolumesDir }

// fileVolume is the volume for the containers of one launch. Docker writes to a volume only through a container,
// so it begins with a carrier, which never runs. The containers mount it by name, so that a tool that copies a
// container's definition does not need the carrier.
type fileVolume struct {
	service *service

	once    sync.Once
	err     error
	carrier string
	mounts  []any // the volume, and each file
}

// attach makes a request to create a container mount the sent files in place of the host's.
func (v *fileVolume) attach(ctx context.Context, request settings) error {
	s := v.service
	if len(s.sent) == 0 {
		return nil
	}
	isReplaced := func(source, target string) bool {
		f, isSent := s.sent[path.Clean(target)]
		return isSent && (!isHook(request) || source == f.HostPath || source == compose.SentSource) // or else it is the hook's own
	}
	var mounts []any
	actual := field[settings](request, "HostConfig")
	for _, m := range field[[]settings](actual, "Mounts") {
		if !isReplaced(field[string](m, "Source"), field[string](m, "Target")) {
			mounts = append(mounts, m)
		}
	}

	hostConfig := editable(actual)
	hostConfig["Binds"] = slices.DeleteFunc(field[[]string](actual, "Binds"), func(bind string) bool {
		parts := strings.Split(bind, ":")
		return len(parts) > 1 && isReplaced(parts[0], parts[1])
	})
	if !isHook(request) { // a hook inherits the mounts of the service's container
		v.once.Do(func() { v.err = v.create(ctx, cmp.Or(field[string](request, "User"), s.image.Config.User)) })
		if v.err != nil {
			return fmt.Errorf("failed to send %s: %w", strings.Join(s.sentNames(), ", "), v.err)
		}
		mounts = append(mounts, v.mounts...)
	}

	var err error
	hostConfig["Mounts"] = mounts
	request["HostConfig"], err = json.Marshal(hostConfig)
	return err
}

func (v *fileVolume) create(ctx context.Context, user string) (err error) {
	s, d := v.service, &v.service.host.docker
	mountPoint := path.Join(fileVolumesDir, s.Name) // volumes_from may bring another service's
	if v.carrier, err = d.createContainer(ctx, "", carrierRequest(s.host.project.Name, s.image, mountPoint)); err != nil {
		return err
	}
	carrier, err := d.inspect(ctx, v.carrier)
	if err != nil {
		return err
	}
	if len(carrier.Mounts) != 1 {
		return fmt.Errorf("the volume's container has %d mounts instead of one; use a supported version of Docker", len(carrier.Mounts))
	}
	_, passwd, _ := d.readFile(ctx, v.carrier, "/etc/passwd") // without it, a named user cannot start either

	v.mounts = []any{mountByName(carrier.Mounts[0])}
	var files []sentFile
	for i, target := range slices.Sorted(maps.Keys(s.sent)) {
		files = append(files, s.sent[target])
		source := path.Join(carrier.Mounts[0].Source, s.sent[target].storedPath(i))
		v.mounts = append(v.mounts, dockerMount{Type: "bind", Source: source, Destination: target}.spec())
	}
	archive, err := archiveSentFiles(files, uidOf(user, string(passwd)))
	if err == nil {
		_, err = d.do(ctx, http.MethodPut, archivePath(v.carrier, mountPoint), archive)
	}
	return err
}

func mountByName(volume dockerMount) map[string]any {
	volume.RW = false
	spec := volume.spec()
	spec["VolumeOptions"] = map[string]bool{"NoCopy": true}
	return spec
}

// readSent returns what a container has at a path in its volume of sent files, or nil. Docker cannot read any file of
// a container that mounts a deleted path, or a file inside a read-only mount, so a temporary carrier stands in for it.
func (s *service) readSent(ctx context.Context, c dockerContainer, name string) (tree, error) {
	d := &s.host.docker
	t, err := d.readTree(ctx, c.ID, name)
	i := slices.IndexFunc(c.Mounts, func(m dockerMount) bool { return m.isFileVolume() && pathIn(m.Destination, name) != "" })
	if t != nil || i < 0 {
		return t, err
	}

	request := carrierRequest(s.host.project.Name, dockerImage{ID: cmp.Or(s.image.ID, c.Image)}, "")
	request["HostConfig"] = map[string]any{"NetworkMode": "none", "Mounts": []any{mountByName(c.Mounts[i])}}
	id, err := d.createContainer(ctx, "", request)
	if err != nil {
		return nil, err
	}
	defer func() { _ = s.host.removeCarrier(context.WithoutCancel(ctx), id) }() // removeUnusedFiles tries again
	return d.readTree(ctx, id, name)
}

func carrierRequest(project string, image dockerImage, mountPoint string) map[string]any {
	labels := map[string]string{labelSentFiles: project}
	tmpfs := map[string]string{} // or else Docker would create the image's volumes
	for target := range image.Config.Volumes {
		tmpfs[path.Clean("/"+target)] = ""
	}

	volume := map[string]any{"Type": "volume", "Target": mountPoint, "VolumeOptions": map[string]any{"NoCopy": true, "Labels": labels}}
	return map[string]any{
		"Image": image.ID, "Labels": labels, "Entrypoint": []string{placeholderCommand},
		"HostConfig": map[string]any{"NetworkMode": "none", "Mounts": []any{volume}, "Tmpfs": tmpfs},
	}
}

// storedPath names a file in the volume by its index.
func (f sentFile) storedPath(index int) string {
	name := strconv.Itoa(index)
	if f.isMount() && f.tree.hasFilesIn(".") {
		name += f.contentTag()
	}
	if f.isChosen {
		name += f.chosenSuffix()
	}
	return path.Join(privateDir, name)
}

// contentTag tells a client that lacks the bind mount of this name that a container has files from it.
func (f sentFile) contentTag() string {
	return fmt.Sprintf(".from-%.8x", sha256.Sum256([]byte(f.name)))
}

// chosenSuffix tells later rollouts to keep sending the file of this name, whatever the host has.
func (f sentFile) chosenSuffix() string {
	return fmt.Sprintf(".chosen-%.8x", sha256.Sum256([]byte(f.name)))
}

// archiveSentFiles returns the content of the volume. uid is that of the container's user.
func archiveSentFiles(files []sentFile, uid int) ([]byte, error) {
	var archive bytes.Buffer
	w, now := tar.NewWriter(&archive), time.Now().Truncate(time.Second)
	err := w.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: privateDir + "/", Mode: 0o700, ModTime: now})
	for i, f := range files {
		if f.isMount() {
			err = cmp.Or(err, f.tree.write(w, f.storedPath(i), now))
			continue
		}
		header := f.header(uid)
		header.Name, header.ModTime = f.storedPath(i), now
		err = cmp.Or(err, w.WriteHeader(&header))
		_, _ = w.Write(f.content) // Close reports a failure
	}
	err = cmp.Or(err, w.Close())
	return archive.Bytes(), err
}

// header has Swarm's defaults, root and 0444. A mode that would lock the container's user out makes it the owner.
func (f sentFile) header(containerUID int) tar.Header {
	h := tar.Header{Mode: 0o444, Size: int64(len(f.content))}
	switch {
	case f.Mode != nil:
		h.Mode = int64(*f.Mode) & 0o777
	case f.isExecutable:
		h.Mode = 0o555
	}

	h.Uid, _ = strconv.Atoi(f.UID) // see checkOwner
	h.Gid, _ = strconv.Atoi(f.GID)
	if f.UID == "" && h.Mode&0o004 == 0 {
		h.Uid = containerUID
	}
	return h
}

// uidOf resolves Docker's USER[:GROUP] with the text of an image's /etc/passwd.
func uidOf(user, passwd string) int {
	name, _, _ := strings.Cut(user, ":")
	for line := range strings.Lines(passwd) {
		if fields := strings.Split(line, ":"); len(fields) > 2 && fields[0] == name {
			name = fields[2]
			break
		}
	}
	uid, _ := strconv.Atoi(name)
	return uid
}

// release removes the carrier, and the volume too unless a container has taken it.
func (v *fileVolume) release(ctx context.Context) {
	if v.carrier != "" {
		_ = v.service.host.removeCarrier(ctx, v.carrier) // removeUnusedFiles tries again
	}
}

func (h *host) removeCarrier(ctx context.Context, id string) error {
	_, err := h.docker.do(ctx, http.MethodDelete, "/containers/"+id+"?v=1", nil) // Docker keeps a volume that is in use
	return ignoreNotFound(err)
}

// removeUnusedFiles removes the project's volumes of sent files that no container or placeholder has any longer,
// and the carriers that a killed rollout has left. It needs the project's lock.
func (h *host) removeUnusedFiles(ctx context.Context) error {
	carriers, err := h.docker.list(ctx, labelSentFiles+"="+h.project.Name)
	for _, c := range carriers {
		err = cmp.Or(err, h.removeCarrier(ctx, c.ID))
	}

	names, listErr := h.docker.unusedFileVolumes(ctx, h.project.Name)
	for _, name := range names {
		_, removeErr := h.docker.do(ctx, http.MethodDelete, "/volumes/"+url.PathEscape(name), nil)
		err = cmp.Or(err, ignoreNotFound(removeErr))
	}
	return cmp.Or(err, listErr)
}

// unusedFileVolumes compares the labels itself, because Podman 4 returns the volumes that match any one filter.
func (d *docker) unusedFileVolumes(ctx context.Context, project string) (names []string, err error) {
	var unused struct {
		Volumes []struct {
			Name   string
			Labels map[string]string
		}
	}
	err = d.get(ctx, "/volumes?filters="+url.QueryEscape(`{"dangling":["true"]}`), &unused)
	for _, volume := range unused.Volumes {
		if volume.Labels[labelSentFiles] == project {
			names = append(names, volume.Name)
		}
	}
	return names, err
}
