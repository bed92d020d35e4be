// Package ownfile writes and recognizes heddle's files in directories that users and other programs
// write to as well: /run/netns and /etc/netns.
//
// A header identifies such a file, so a user takes it over by replacing its contents. But a crash, a
// power loss or a full disk can leave a new file empty. Files and directories are therefore created
// with the sticky bit, which exists as soon as they do and needs no fsync. Linux ignores that bit on
// a file, and it changes nothing for a directory that only its owner may write to.
package ownfile

import (
	"errors"
	"io/fs"
	"os"
	"strings"
	"syscall"
)

// Write creates a text file, or rewrites it in place so that open descriptors and bind mounts see the
// change. Unlike os.WriteFile, it never empties the file in between.
func Write(path, text string, perm fs.FileMode) (err error) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, perm|fs.ModeSticky)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()

	old, err := f.Stat()
	if err != nil {
		return err
	}
	// Blank lines cover the rest of a longer text until it is cut off.
	padding := strings.Repeat("\n", max(0, int(old.Size())-len(text)))
	if _, err := f.WriteString(text + padding); err != nil {
		return err
	}
	return f.Truncate(int64(len(text)))
}

// Read returns a file's text and whether it is heddle's: it starts with header, or Write created it and
// it is empty.
func Read(path, header string) (text string, isOurs bool, err error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return "", false, err
	}
	if len(b) == 0 {
		return "", isMarked(path), nil
	}
	text = string(b)
	return text, strings.HasPrefix(text, header), nil
}

// MkdirAll creates a directory and its missing parents.
func MkdirAll(path string) error { return os.MkdirAll(path, 0o755|fs.ModeSticky) }

// RemoveEmptyDir removes a directory if MkdirAll created it and it is empty.
func RemoveEmptyDir(path string) {
	if isMarked(path) {
		_ = syscall.Rmdir(path) // fails if it is not empty
	}
}

func isMarked(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && info.Mode()&fs.ModeSticky != 0
}
