package disk

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
)

// ErrDamaged means that a file is corrupt.
var ErrDamaged = errors.New("file is corrupt")

// The file format, from bbolt's internal/common. A page has a header, then elements, then keys and
// values. Integers are in native byte order.
const (
	headerSize  = 16 // id 8, flags 2, count 2, overflow 4
	elementSize = 16 // in both branch and leaf pages
	bucketSize  = 16 // root page 8, sequence 8
	metaSize    = 64
	minPage     = 1 << 9
	maxPage     = 1 << 16

	branchPage = 0x01
	leafPage   = 0x02
	metaPage   = 0x04
	bucketLeaf = 0x01 // leaf element flag: the value is a bucket

	magic    = 0xED0CDAED
	version  = 2
	maxDepth = 64 // enough for a tree of 2^64 keys
)

var byteOrder = binary.NativeEndian

// meta holds the fields of a meta page that the check needs.
type meta struct {
	pageSize       int64
	root, high, tx uint64 // root page, high-water mark in pages, transaction ID
}

// newestMeta returns the valid meta page with the latest transaction, or the zero value for an
// empty file.
func newestMeta(f io.ReaderAt) (m meta, err error) {
	if _, err := f.ReadAt(make([]byte, 1), 0); errors.Is(err, io.EOF) {
		return m, nil
	}
	at := []int64{0}
	for size := int64(minPage); size <= maxPage; size *= 2 {
		at = append(at, size)
	}
	found := false
	for _, off := range at {
		candidate, ok := metaAt(f, off)
		if ok && (off == 0 || off == candidate.pageSize) && (!found || candidate.tx > m.tx) {
			m, found = candidate, true
		}
	}
	if !found {
		return m, errors.New("both meta pages are invalid")
	}
	return m, nil
}

func metaAt(f io.ReaderAt, off int64) (m meta, ok bool) {
	b := make([]byte, headerSize+metaSize)
	if _, err := f.ReadAt(b, off); err != nil {
		return m, false
	}
	b = b[headerSize:]
	sum := fnv.New64a()
	_, _ = sum.Write(b[:metaSize-8])
	if byteOrder.Uint32(b) != magic || byteOrder.Uint32(b[4:]) != version ||
		byteOrder.Uint64(b[metaSize-8:]) != sum.Sum64() {
		return m, false
	}
	m = meta{
		pageSize: int64(byteOrder.Uint32(b[8:])), root: byteOrder.Uint64(b[16:]),
		high: byteOrder.Uint64(b[40:]), tx: byteOrder.Uint64(b[48:]),
	}
	return m, m.pageSize >= minPage && m.pageSize <= maxPage
}

// examine walks a file of the given size and returns an error for corruption that would crash
// bbolt.
func examine(f io.ReaderAt, size int64) error {
	m, err := newestMeta(f)
	if err != nil {
		return err
	}
	if int64(m.high) > size/m.pageSize {
		return fmt.Errorf("truncated to %d bytes, expected %d pages of %d bytes", size, m.high, m.pageSize)
	}
	c := checker{f: f, meta: m, used: make([]bool, m.high)}
	return c.tree(m.root, nil, nil, 0)
}

// checker walks the pages of a file.
type checker struct {
	f io.ReaderAt
	meta
	used []bool // pages already visited
}

// tree checks the subtree at page id, whose keys must be in [low, high). A nil bound is unlimited.
func (c *checker) tree(id uint64, low, high []byte, depth int) error {
	page, err := c.page(id)
	if err != nil {
		return err
	}
	if depth > maxDepth {
		return fmt.Errorf("page %d is too deep", id)
	}
	elements, branch, err := parse(page)
	if err != nil {
		return fmt.Errorf("page %d: %w", id, err)
	}
	for i, e := range elements {
		if bytes.Compare(e.key, low) < 0 || (high != nil && bytes.Compare(e.key, high) >= 0) {
			return fmt.Errorf("page %d: key out of range", id)
		}
		switch {
		case branch:
			end := high
			if i+1 < len(elements) {
				end = elements[i+1].key
			}
			err = c.tree(e.child, e.key, end, depth+1)
		case e.bucket:
			err = c.bucket(e.value, depth+1)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// bucket checks a bucket, which is either a separate tree or inline in value.
func (c *checker) bucket(value []byte, depth int) error {
	if len(value) < bucketSize {
		return errors.New("truncated bucket")
	}
	if root := byteOrder.Uint64(value); root != 0 {
		return c.tree(root, nil, nil, depth)
	}
	elements, branch, err := parse(value[bucketSize:])
	if err != nil {
		return fmt.Errorf("inline bucket: %w", err)
	}
	for _, e := range elements {
		if branch || e.bucket {
			return errors.New("inline bucket contains a branch or a nested bucket")
		}
	}
	return nil
}

// page reads a page and its overflow pages. Each page may be referenced only once.
func (c *checker) page(id uint64) ([]byte, error) {
	if id < 2 || id >= c.high {
		return nil, fmt.Errorf("page %d is out of range", id)
	}
	head := make([]byte, headerSize)
	if _, err := c.f.ReadAt(head, int64(id)*c.pageSize); err != nil {
		return nil, err
	}
	overflow := uint64(byteOrder.Uint32(head[12:]))
	if byteOrder.Uint64(head) != id || id+overflow >= c.high {
		return nil, fmt.Errorf("page %d has an invalid header", id)
	}
	for i := id; i <= id+overflow; i++ {
		if c.used[i] {
			return nil, fmt.Errorf("page %d is used twice", i)
		}
		c.used[i] = true
	}
	b := make([]byte, int64(1+overflow)*c.pageSize)
	_, err := c.f.ReadAt(b, int64(id)*c.pageSize)
	return b, err
}

// element is a key with its value in a leaf page, or with its child page in a branch page.
type element struct {
	key, value []byte
	bucket     bool
	child      uint64
}

// parse returns a page's elements and checks that their keys are in ascending order.
func parse(page []byte) (out []element, branch bool, err error) {
	if len(page) < headerSize {
		return nil, false, errors.New("truncated page")
	}
	flags, count := byteOrder.Uint16(page[8:]), int(byteOrder.Uint16(page[10:]))
	branch = flags == branchPage
	if !branch && flags != leafPage {
		return nil, false, fmt.Errorf("unknown page type %#x", flags)
	}
	if branch && count == 0 || headerSize+count*elementSize > len(page) {
		return nil, false, fmt.Errorf("invalid element count %d", count)
	}
	for i := range count {
		at := headerSize + i*elementSize
		h := page[at : at+elementSize]
		var e element
		var pos, key, value uint64
		if branch {
			pos, key = uint64(byteOrder.Uint32(h)), uint64(byteOrder.Uint32(h[4:]))
			e.child = byteOrder.Uint64(h[8:])
		} else {
			e.bucket = byteOrder.Uint32(h)&bucketLeaf != 0
			pos, key = uint64(byteOrder.Uint32(h[4:])), uint64(byteOrder.Uint32(h[8:]))
			value = uint64(byteOrder.Uint32(h[12:]))
		}
		begin := uint64(at) + pos
		if begin+key+value > uint64(len(page)) {
			return nil, false, fmt.Errorf("element %d is out of bounds", i)
		}
		e.key, e.value = page[begin:begin+key], page[begin+key:begin+key+value]
		if i > 0 && bytes.Compare(out[i-1].key, e.key) >= 0 {
			return nil, false, fmt.Errorf("element %d is out of order", i)
		}
		out = append(out, e)
	}
	return out, branch, nil
}
