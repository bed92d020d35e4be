package rollout

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path"
	"strings"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/rollout/compose"
	"github.com/heddle-net/heddle/rollout/hostconn"
	"github.com/heddle-net/heddle/rollout/plan"
)

const (
	maxResponseSize = 16 << 20
	maxFileSize     = 15 << 20
	logLines        = "20"
	catTimeout      = 30 * time.Second
)

// docker is a client of the Docker Engine API.
type docker struct {
	client      http.Client
	clockOffset atomic.Int64 // how far the host's clock is ahead
}

type dockerContainer struct {
	ID, Name, Image string
	RestartCount    int
	Created         time.Time
	State           struct {
		Status    plan.State
		ExitCode  int
		OOMKilled bool
		StartedAt time.Time
		Health    struct {
			Status string
			Log    []struct{ Output string }
		}
	}
	Config struct {
		Image  string
		Labels map[string]string
		Tty    bool
	}
	Mounts          []dockerMount
	NetworkSettings struct{ Networks map[string]struct{} }
}

type dockerMount struct {
	Type, Name, Source, Destination string
	RW                              bool
}

func (m dockerMount) isStorage() bool { return m.Type == "volume" || m.Type == "bind" }

// origin returns the name of the volume, or the path on the host.
func (m dockerMount) origin() string { return cmp.Or(m.Name, m.Source) }

// listedContainer is an entry of Docker's list of containers.
type listedContainer struct {
	ID, Image, ImageID string
	Names              []string
	State              plan.State
	Labels             map[string]string
	Mounts             []dockerMount
	NetworkSettings    struct{ Networks map[string]struct{} }
}

func (c listedContainer) isRunning() bool { return c.State == plan.Running }

// name skips the names that links give the container.
func (c listedContainer) name() string {
	for _, name := range c.Names {
		if path.Dir(name) == "/" {
			return path.Base(name)
		}
	}
	return shortID(c.ID)
}

type dockerImage struct {
	ID, Comment           string
	RepoTags, RepoDigests []string
	RootFS                struct{ Layers []string }
	Config                struct {
		Entrypoint, Cmd, Env []string
		User, WorkingDir     string
		Labels               map[string]string
		Volumes              map[string]struct{}
		Healthcheck          struct{ Test []string }
	}
}

type dockerNetwork struct {
	ID, Name, Driver string
	Labels           map[string]string
}

// do makes a request and returns the body of the response.
func (d *docker) do(ctx context.Context, method, path string, body []byte) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, method, "http://docker"+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	resp, err := d.client.Do(req)
	if explained, ok := errors.AsType[*overlay.Error](err); ok {
		return nil, explained
	}
	if err != nil {
		return nil, fmt.Errorf("the connection to Docker was lost: %w", errors.Unwrap(err))
	}
	defer resp.Body.Close()
	if now, err := http.ParseTime(resp.Header.Get("Date")); err == nil {
		d.clockOffset.Store(int64(time.Until(now)))
	}

	text, err := io.ReadAll(io.LimitReader(resp.Body, maxResponseSize))
	if resp.StatusCode < http.StatusBadRequest {
		return text, err
	}
	failure := struct{ Message string }{resp.Status}
	_ = json.Unmarshal(text, &failure) // the status will do
	kind := overlay.Internal
	if resp.StatusCode == http.StatusNotFound {
		kind = overlay.NotFound
	}
	return nil, overlay.Errorf(kind, "error from Docker: %s", failure.Message)
}

func (d *docker) get(ctx context.Context, path string, result any) error {
	text, err := d.do(ctx, http.MethodGet, path, nil)
	if err != nil {
		return err
	}
	return json.Unmarshal(text, result)
}

// create posts the definition of an object, and returns its ID.
func (d *docker) create(ctx context.Context, path string, definition any) (string, error) {
	body, err := json.Marshal(definition)
	if err != nil {
		return "", err
	}
	text, err := d.do(ctx, http.MethodPost, path, body)
	if err != nil {
		return "", err
	}
	var created struct{ ID string }
	err = json.Unmarshal(text, &created)
	return created.ID, err
}

func isNotFound(err error) bool { return err != nil && overlay.KindOf(err) == overlay.NotFound }

func ignoreNotFound(err error) error {
	if isNotFound(err) {
		return nil
	}
	return err
}

// list returns the containers that have all the labels, which are KEY or KEY=VALUE.
func (d *docker) list(ctx context.Context, labels ...string) (listed []listedContainer, err error) {
	filters, _ := json.Marshal(map[string][]string{"label": labels})
	err = d.get(ctx, "/containers/json?all=1&filters="+url.QueryEscape(string(filters)), &listed)
	return listed, err
}

// containers returns a service's containers, without those of `compose run`.
func (d *docker) containers(ctx context.Context, project, service string) (all []dockerContainer, err error) {
	listed, err := d.list(ctx, composelabel.Project+"="+project, composelabel.Service+"="+service, composelabel.OneOff+"=False", composelabel.ConfigHash)
	if err != nil {
		return nil, err
	}

	for _, entry := range listed {
		c, err := d.inspect(ctx, entry.ID)
		if ignoreNotFound(err) != nil {
			return nil, err
		}
		if err == nil && c.State.Status != "removing" {
			all = append(all, c)
		}
	}
	return all, nil
}

func (d *docker) inspect(ctx context.Context, id string) (c dockerContainer, err error) {
	err = d.get(ctx, "/containers/"+id+"/json", &c)
	c.Name = strings.TrimPrefix(c.Name, "/")
	return c, err
}

func (d *docker) definitionOf(ctx context.Context, id string) (c definition, err error) {
	err = d.get(ctx, "/containers/"+id+"/json", &c)
	return c, err
}

// since returns the age of a time on the host's clock. It may be a second too low.
func (d *docker) since(t time.Time) time.Duration {
	return max(0, time.Now().Add(time.Duration(d.clockOffset.Load())).Sub(t))
}

func (d *docker) start(ctx context.Context, id string) error {
	_, err := d.do(ctx, http.MethodPost, "/containers/"+id+"/start", nil)
	return err
}

func (d *docker) createContainer(ctx context.Context, name string, request map[string]any) (string, error) {
	return d.create(ctx, "/containers/create?name="+url.QueryEscape(name), request)
}

// removeContainer keeps all volumes, as Compose does. It removes an image that was copied for the container.
func (d *docker) removeContainer(ctx context.Context, id string) error {
	c, err := d.inspect(ctx, id)
	if err == nil {
		_, err = d.do(ctx, http.MethodDelete, "/containers/"+id+"?force=1", nil)
	}
	if err != nil || c.Config.Image != c.Image {
		return ignoreNotFound(err)
	}
	if image, _ := d.image(ctx, c.Image); image.Comment == hostconn.CopyComment {
		d.removeUnusedImage(ctx, image.ID)
	}
	return nil
}

func (d *docker) removeUnusedImage(ctx context.Context, name string) {
	_, _ = d.do(ctx, http.MethodDelete, "/images/"+url.PathEscape(name)+"?noprune=1", nil) // Docker refuses one that is in use
}

func (d *docker) tag(ctx context.Context, id, name string) error {
	_, err := d.do(ctx, http.MethodPost, "/images/"+id+"/tag?repo="+url.QueryEscape(name), nil)
	return err
}

// image returns the zero value if the host does not have the image.
func (d *docker) image(ctx context.Context, name string) (image dockerImage, err error) {
	err = d.get(ctx, "/images/"+url.PathEscape(name)+"/json", &image)
	return image, ignoreNotFound(err)
}

// network finds a network by its name or ID. Docker's own lookup would take a name such as "db" for the start
// of another network's ID.
func (d *docker) network(ctx context.Context, name string) (dockerNetwork, error) {
	var all []dockerNetwork
	if err := d.get(ctx, "/networks", &all); err != nil {
		return dockerNetwork{}, err
	}
	for _, n := range all {
		if name == n.Name || name == n.ID || name == shortID(n.ID) {
			return n, nil
		}
	}
	return dockerNetwork{}, overlay.Errorf(overlay.NotFound, "network %s not found in Docker", name)
}

func archivePath(id, path string) string {
	return "/containers/" + id + "/archive?path=" + url.QueryEscape(path)
}

// readFile returns a file of a container. Its header is nil if it does not exist.
func (d *docker) readFile(ctx context.Context, id, path string) (*tar.Header, []byte, error) {
	archive, err := d.do(ctx, http.MethodGet, archivePath(id, path), nil)
	if err != nil {
		return nil, nil, ignoreNotFound(err)
	}
	files := tar.NewReader(bytes.NewReader(archive))
	header, err := files.Next()
	if err != nil {
		return nil, nil, err
	}
	content, err := io.ReadAll(files)
	return header, content, err
}

// readTree returns a file or a directory of a container, or nil if it does not exist.
func (d *docker) readTree(ctx context.Context, id, path string) (tree, error) {
	archive, err := d.do(ctx, http.MethodGet, archivePath(id, path), nil)
	if err != nil {
		return nil, ignoreNotFound(err)
	}
	return parseTree(archive)
}

// cat reads a file of a running container whose image has that command. readFile finds nothing once the source of any
// mount has been deleted, because Docker mounts all of them again.
func (d *docker) cat(ctx context.Context, id, path string) (content []byte, isRead bool) {
	ctx, cancel := context.WithTimeout(ctx, catTimeout)
	defer cancel()
	content, err := d.exec(ctx, id, map[string]any{"Cmd": []string{"cat", path}, "AttachStdout": true})
	return content, err == nil
}

// writeFile puts a file that only root can read into a container.
func (d *docker) writeFile(ctx context.Context, id, path string, content []byte) error {
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	_ = w.WriteHeader(&tar.Header{Name: path, Mode: 0o600, Size: int64(len(content))}) // Close reports a failure
	_, _ = w.Write(content)
	if err := w.Close(); err != nil {
		return err
	}
	_, err := d.do(ctx, http.MethodPut, archivePath(id, "/"), archive.Bytes())
	return err
}

// logs returns the last lines of a container's output.
func (d *docker) logs(ctx context.Context, id string) (string, error) {
	c, err := d.inspect(ctx, id)
	if err != nil {
		return "", err
	}
	frames, err := d.do(ctx, http.MethodGet, "/containers/"+id+"/logs?stdout=1&stderr=1&tail="+logLines, nil)
	if c.Config.Tty {
		return string(frames), err
	}
	return string(joinFrames(frames)), err
}

func joinFrames(frames []byte) (text []byte) {
	const headerSize = 8 // the stream's number, padding, and the length
	for len(frames) >= headerSize {
		end := min(uint64(len(frames)), headerSize+uint64(binary.BigEndian.Uint32(frames[4:])))
		text, frames = append(text, frames[headerSize:end]...), frames[end:]
	}
	return text
}

func (d *docker) runHook(ctx context.Context, id string, hook compose.Hook) error {
	var env []string
	for name, value := range hook.Environment {
		env = append(env, name+"="+value)
	}
	_, err := d.exec(ctx, id, map[string]any{
		"Cmd": hook.Command, "User": hook.User, "Privileged": hook.Privileged, "WorkingDir": hook.WorkingDir,
		"Env": env, "AttachStdout": true, "AttachStderr": true,
	})
	return err
}

// exec runs a process in a container, and returns the output of the streams that its definition attaches.
func (d *docker) exec(ctx context.Context, id string, definition map[string]any) ([]byte, error) {
	exec, err := d.create(ctx, "/containers/"+id+"/exec", definition)
	if err != nil {
		return nil, err
	}
	frames, err := d.do(ctx, http.MethodPost, "/exec/"+exec+"/start", []byte("{}"))
	if err != nil {
		return nil, err
	}

	var result struct{ ExitCode int }
	if err := d.get(ctx, "/exec/"+exec+"/json", &result); err != nil || result.ExitCode == 0 {
		return joinFrames(frames), err
	}
	return nil, fmt.Errorf("exit code %d", result.ExitCode)
}
