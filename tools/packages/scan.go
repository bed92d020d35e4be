package main

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"debug/buildinfo"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"

	"github.com/blakesmith/ar"
)

// unpackers return the contents of a release file. The other formats hold the same binaries as the deb.
var unpackers = map[string]func(content []byte) ([]file, error){"tar.gz": unpackTarGz, "zip": unpackZip, "deb": unpackDeb}

// releaseName matches the result of release.path for all but the images.
var releaseName = regexp.MustCompile(`^heddle_.+_((?:linux|darwin|windows)_[a-z0-9]+)\.(.+)$`)

// scan runs govulncheck on the binaries inside the release files in dir. Unlike the source, they have
// the vulnerabilities of the toolchain that built them.
func scan(dir string, flags []string) error {
	binaries, err := shippedBinaries(dir)
	if err != nil {
		return err
	}
	tmp, err := os.MkdirTemp("", "heddle-scan-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(tmp)

	path := filepath.Join(tmp, "heddle")
	for _, binary := range binaries {
		if err := os.WriteFile(path, binary.text, 0o600); err != nil {
			return err
		}
		fmt.Printf("%s:\n", binary.name)
		args := slices.Concat([]string{"tool", "-modfile=tools/go.mod", "govulncheck", "-mode=binary"}, flags, []string{path})
		cmd := exec.Command("go", args...)
		cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("govulncheck failed on %s; if it names a vulnerability, update Go or that module: %w", binary.name, err)
		}
	}
	return nil
}

// shippedBinaries returns each distinct Go program in the release files. No platform may be left out.
func shippedBinaries(dir string) (binaries []file, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	covered, seen := map[string]bool{}, map[[sha256.Size]byte]bool{}
	for _, entry := range entries {
		match := releaseName.FindStringSubmatch(entry.Name())
		if match == nil {
			continue
		}
		platform, format := match[1], match[2]
		found, err := binariesIn(filepath.Join(dir, entry.Name()), format)
		if err != nil {
			return nil, fmt.Errorf("failed to unpack %s; run `make packages` again: %w", entry.Name(), err)
		}
		covered[platform] = covered[platform] || len(found) > 0
		for _, binary := range found {
			if sum := sha256.Sum256(binary.text); !seen[sum] {
				seen[sum], binaries = true, append(binaries, binary)
			}
		}
	}

	for _, platform := range slices.Sorted(maps.Keys(covered)) {
		if !covered[platform] {
			return nil, fmt.Errorf("%s has no deb or archive with a binary for %s; run `make packages` without FORMATS", dir, platform)
		}
	}
	if len(binaries) == 0 {
		return nil, fmt.Errorf("%s has no release files; run `make packages`", dir)
	}
	return binaries, nil
}

func binariesIn(path, format string) (binaries []file, err error) {
	unpack, ok := unpackers[format]
	if !ok {
		return nil, nil
	}
	content, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}

	files, err := unpack(content)
	for _, f := range files {
		if _, err := buildinfo.Read(bytes.NewReader(f.text)); err == nil {
			binaries = append(binaries, file{name: filepath.Join(path, f.name), text: f.text})
		}
	}
	return binaries, err
}

func unpackTarGz(content []byte) (files []file, err error) {
	stream, err := gzip.NewReader(bytes.NewReader(content))
	if err != nil {
		return nil, err
	}
	archive := tar.NewReader(stream)
	for {
		header, err := archive.Next()
		if err == io.EOF {
			return files, nil
		}
		if err != nil {
			return nil, err
		}
		text, err := io.ReadAll(archive)
		if err != nil {
			return nil, err
		}
		files = append(files, file{name: header.Name, text: text})
	}
}

func unpackZip(content []byte) (files []file, err error) {
	archive, err := zip.NewReader(bytes.NewReader(content), int64(len(content)))
	if err != nil {
		return nil, err
	}
	for _, entry := range archive.File {
		text, err := fs.ReadFile(archive, entry.Name)
		if err != nil {
			return nil, err
		}
		files = append(files, file{name: entry.Name, text: text})
	}
	return files, nil
}

func unpackDeb(content []byte) ([]file, error) {
	archive := ar.NewReader(bytes.NewReader(content))
	for {
		header, err := archive.Next()
		if err != nil {
			return nil, fmt.Errorf("data.tar.gz not found: %w", err)
		}
		if header.Name != "data.tar.gz" {
			continue
		}
		data, err := io.ReadAll(archive)
		if err != nil {
			return nil, err
		}
		return unpackTarGz(data)
	}
}
