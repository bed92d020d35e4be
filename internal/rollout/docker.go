package rollout

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/heddle-net/heddle/internal/rollout/compose"
	"github.com/heddle-net/heddle/internal/rollout/plan"
	"github.com/heddle-net/heddle/overlay"
)

// The labels that Compose sets.
const (
	labelProject = "com.docker.compose.project"
	labelService = "com.docker.compose.service"
	labelOneOff  = "com.docker.compose.oneoff"
	labelNumber  = "com.docker.compose.container-number"
	labelHash    = "com.docker.compose.config-hash"
)

const (
	maxResponseSize = 16 << 20
	logLines        = "20"
)

// docker is a client of the Docker Engine API.
type docker struct{ client http.Client }

type dockerContainer struct {
	ID, Name, Image string
	RestartCount    int
	State           struct {
		Status    plan.State
		ExitCode  int
		OOMKilled bool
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
	Mounts          []struct{ Name, Source, Destination string }
	NetworkSettings struct{ Networks map[string]struct{} }
}

type dockerImage struct {
	ID     string
	Config struct {
		Volumes     map[string]struct{}
		Healthcheck struct{ Test []string }
	}
}

type dockerNetwork struct {
	Driver string
	Labels map[string]string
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

// containers returns a service's containers, without those of `compose run`.
func (d *docker) containers(ctx context.Context, project, service string) (all []dockerContainer, err error) {
	labels := []string{labelProject + "=" + project, labelService + "=" + service, labelOneOff + "=False", labelHash}
	filters, _ := json.Marshal(map[string][]string{"label": labels})
	var listed []struct{ ID string }
	if err := d.get(ctx, "/containers/json?all=1&filters="+url.QueryEscape(string(filters)), &listed); err != nil {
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

// image returns the zero value if the host does not have the image.
func (d *docker) image(ctx context.Context, name string) (image dockerImage, err error) {
	err = d.get(ctx, "/images/"+url.PathEscape(name)+"/json", &image)
	return image, ignoreNotFound(err)
}

func (d *docker) network(ctx context.Context, name string) (n dockerNetwork, err error) {
	err = d.get(ctx, "/networks/"+url.PathEscape(name), &n)
	return n, err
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

	const headerSize = 8 // the stream's number, padding, and the length
	var text []byte
	for len(frames) >= headerSize {
		end := min(uint64(len(frames)), headerSize+uint64(binary.BigEndian.Uint32(frames[4:])))
		text, frames = append(text, frames[headerSize:end]...), frames[end:]
	}
	return string(text), err
}

func (d *docker) runHook(ctx context.Context, id string, hook compose.Hook) error {
	var env []string
	for name, value := range hook.Environment {
		env = append(env, name+"="+value)
	}
	exec, err := d.create(ctx, "/containers/"+id+"/exec", map[string]any{
		"Cmd": hook.Command, "User": hook.User, "Privileged": hook.Privileged, "WorkingDir": hook.WorkingDir,
		"Env": env, "AttachStdout": true, "AttachStderr": true,
	})
	if err != nil {
		return err
	}
	if _, err := d.do(ctx, http.MethodPost, "/exec/"+exec+"/start", []byte("{}")); err != nil {
		return err
	}

	var result struct{ ExitCode int }
	if err := d.get(ctx, "/exec/"+exec+"/json", &result); err != nil || result.ExitCode == 0 {
		return err
	}
	return fmt.Errorf("exit code %d", result.ExitCode)
}
