package main

import (
	"bytes"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// image writes a container image with only the binary and its licences. The archive is an OCI
// layout that also has the manifest.json that `docker load` needs.
func (r release) image(arch string, list []file) error {
	var only []file
	for _, f := range list {
		if f.name == "usr/bin/heddle" || strings.HasSuffix(f.name, "/copyright") {
			only = append(only, f)
		}
	}
	text, err := tarOf(only, r.time)
	if err != nil {
		return err
	}
	layer, err := tarball.LayerFromOpener(
		func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(text)), nil },
		tarball.WithMediaType(types.OCILayer))
	if err != nil {
		return err
	}
	img := mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON)
	if img, err = mutate.AppendLayers(img, layer); err != nil {
		return err
	}
	config, err := img.ConfigFile()
	if err != nil {
		return err
	}
	config = config.DeepCopy()
	config.OS, config.Architecture, config.Created = "linux", arch, v1.Time{Time: r.time}
	config.Config = v1.Config{Entrypoint: []string{"/usr/bin/heddle"}, Labels: map[string]string{
		"org.opencontainers.image.source":   homepage,
		"org.opencontainers.image.version":  r.version,
		"org.opencontainers.image.revision": r.commit,
	}}
	if img, err = mutate.ConfigFile(img, config); err != nil {
		return err
	}
	return r.save(arch, img)
}

// save writes the image's archive.
func (r release) save(arch string, img v1.Image) error {
	dir, err := os.MkdirTemp("", "heddle-image-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	index, err := layout.Write(dir, empty.Index)
	if err != nil {
		return err
	}
	tag := strings.ReplaceAll(strings.TrimPrefix(r.version, "v"), "+", "-")
	if err := index.AppendImage(img, layout.WithAnnotations(map[string]string{
		"org.opencontainers.image.ref.name": tag,
	})); err != nil {
		return err
	}
	manifest, err := img.Manifest()
	if err != nil {
		return err
	}
	blob := func(h v1.Hash) string { return "blobs/" + h.Algorithm + "/" + h.Hex }
	m := tarball.Descriptor{Config: blob(manifest.Config.Digest), RepoTags: []string{"heddle:" + tag}}
	for _, l := range manifest.Layers {
		m.Layers = append(m.Layers, blob(l.Digest))
	}
	b, err := json.Marshal(tarball.Manifest{m})
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(dir, "manifest.json"), b, 0o644); err != nil {
		return err
	}
	files, err := listFiles(dir)
	if err != nil {
		return err
	}
	text, err := tarOf(files, r.time)
	if err != nil {
		return err
	}
	return os.WriteFile(r.path("image", arch, "tar"), text, 0o644)
}
