package disk

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
)

// ErrCorrupt means that a file is corrupt.
var ErrCorrupt = errors.New("file is corrupt")

// The file format, from bbolt's internal/common. A page has a header, then elements, then keys and
// values. Integers are in native byte order.
const (
	headerSize  = 16 // id 8, flags 2, count 2, overflow 4
	elementSize = 16 // in both branch and leaf pages
	bucketSize  = 16 // root page 8, sequence 8
	metaSize    = 64
	minPageSize = 1 << 9
	maxPageSize = 1 << 16
	metaPages   = 2 // at the start of the file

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
	pageSize  int64
	root      uint64 // the root page
	pageCount uint64 // the high-water mark
	tx        uint64 // the transaction ID
}

// newestMeta returns the valid meta page with the latest transaction, or the zero value for an
// empty file.
func newestMeta(f io.ReaderAt) (newest meta, err error) {
	if _, err := f.ReadAt(make([]byte, 1), 0); errors.Is(err, io.EOF) {
		return newest, nil
	}

	// The offset of the second meta page is the page size, which is not known yet.
	offsets := []int64{0}
	for size := int64(minPageSize); size <= maxPageSize; size *= 2 {
		offsets = append(offsets, size)
	}

	found := false
	for _, offset := range offsets {
		candidate, ok := metaAt(f, offset)
		if !ok || (offset != 0 && offset != candidate.pageSize) {
			continue
		}
		if !found || candidate.tx > newest.tx {
			newest = candidate
			found = true
		}
	}
	if !found {
		return newest, errors.New("both meta pages are invalid")
	}
	return newest, nil
}

// metaAt reads the meta page at an offset, and reports whether it is valid.
func metaAt(f io.ReaderAt, offset int64) (m meta, ok bool) {
	b := make([]byte, headerSize+metaSize)
	if _, err := f.ReadAt(b, offset); err != nil {
		return m, false
	}
	b = b[headerSize:]

	const checksumOffset = metaSize - 8
	sum := fnv.New64a()
	_, _ = sum.Write(b[:checksumOffset])
	isKnownFormat := byteOrder.Uint32(b) == magic && byteOrder.Uint32(b[4:]) == version
	if !isKnownFormat || byteOrder.Uint64(b[checksumOffset:]) != sum.Sum64() {
		return m, false
	}

	m = meta{
		pageSize:  int64(byteOrder.Uint32(b[8:])),
		root:      byteOrder.Uint64(b[16:]),
		pageCount: byteOrder.Uint64(b[40:]),
		tx:        byteOrder.Uint64(b[48:]),
	}
	return m, m.pageSize >= minPageSize && m.pageSize <= maxPageSize
}

// examine walks a file of the given size and returns an error for corruption that would crash
// bbolt.
func examine(f io.ReaderAt, size int64) error {
	m, err := newestMeta(f)
	if err != nil {
		return err
	}
	if int64(m.pageCount) > size/m.pageSize {
		return fmt.Errorf("truncated to %d bytes, expected %d pages of %d bytes", size, m.pageCount, m.pageSize)
	}

	c := checker{file: f, meta: m, visited: make([]bool, m.pageCount)}
	return c.tree(m.root, nil, nil, 0)
}

// checker walks the pages of a file.
type checker struct {
	meta
	file    io.ReaderAt
	visited []bool // by page ID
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
	elements, isBranch, err := parsePage(page)
	if err != nil {
		return fmt.Errorf("page %d: %w", id, err)
	}

	for i, e := range elements {
		if bytes.Compare(e.key, low) < 0 || (high != nil && bytes.Compare(e.key, high) >= 0) {
			return fmt.Errorf("page %d: key out of range", id)
		}

		switch {
		case isBranch:
			end := high
			if i+1 < len(elements) {
				end = elements[i+1].key
			}
			err = c.tree(e.child, e.key, end, depth+1)
		case e.isBucket:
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

	elements, isBranch, err := parsePage(value[bucketSize:])
	if err != nil {
		return fmt.Errorf("inline bucket: %w", err)
	}
	for _, e := range elements {
		if isBranch || e.isBucket {
			return errors.New("inline bucket contains a branch or a nested bucket")
		}
	}
	return nil
}

// page reads a page and its overflow pages. Each page may be referenced only once.
func (c *checker) page(id uint64) ([]byte, error) {
	if id < metaPages || id >= c.pageCount {
		return nil, fmt.Errorf("page %d is out of range", id)
	}

	header := make([]byte, headerSize)
	if _, err := c.file.ReadAt(header, int64(id)*c.pageSize); err != nil {
		return nil, err
	}
	overflow := uint64(byteOrder.Uint32(header[12:]))
	if byteOrder.Uint64(header) != id || id+overflow >= c.pageCount {
		return nil, fmt.Errorf("page %d has an invalid header", id)
	}

	for i := id; i <= id+overflow; i++ {
		if c.visited[i] {
			return nil, fmt.Errorf("page %d is used twice", i)
		}
		c.visited[i] = true
	}

	page := make([]byte, int64(1+overflow)*c.pageSize)
	_, err := c.file.ReadAt(page, int64(id)*c.pageSize)
	return page, err
}

// element is a key with its value in a leaf page, or with its child page in a branch page.
type element struct {
	key      []byte
	value    []byte
	isBucket bool
	child    uint64
}

// parsePage returns a page's elements and checks that their keys are in ascending order.
func parsePage(page []byte) (elements []element, isBranch bool, err error) {
	if len(page) < headerSize {
		return nil, false, errors.New("truncated page")
	}
	flags := byteOrder.Uint16(page[8:])
	isBranch = flags == branchPage
	if !isBranch && flags != leafPage {
		return nil, false, fmt.Errorf("unknown page type %#x", flags)
	}
	count := int(byteOrder.Uint16(page[10:]))
	if (isBranch && count == 0) || headerSize+count*elementSize > len(page) {
		return nil, false, fmt.Errorf("invalid element count %d", count)
	}

	for i := range count {
		e, ok := parseElement(page[headerSize+i*elementSize:], isBranch)
		if !ok {
			return nil, false, fmt.Errorf("element %d is out of bounds", i)
		}
		if i > 0 && bytes.Compare(elements[i-1].key, e.key) >= 0 {
			return nil, false, fmt.Errorf("element %d is out of order", i)
		}
		elements = append(elements, e)
	}
	return elements, isBranch, nil
}

// parseElement parses the element at the start of b, which extends to the end of the page. It
// reports false if the key or the value does not fit.
func parseElement(b []byte, isBranch bool) (e element, ok bool) {
	uint32At := func(offset int) uint64 { return uint64(byteOrder.Uint32(b[offset:])) }

	var keyStart, keySize, valueSize uint64
	if isBranch {
		keyStart, keySize = uint32At(0), uint32At(4)
		e.child = byteOrder.Uint64(b[8:])
	} else {
		e.isBucket = uint32At(0)&bucketLeaf != 0
		keyStart, keySize, valueSize = uint32At(4), uint32At(8), uint32At(12)
	}

	valueStart := keyStart + keySize
	if valueStart+valueSize > uint64(len(b)) {
		return e, false
	}
	e.key = b[keyStart:valueStart]
	e.value = b[valueStart : valueStart+valueSize]
	return e, true
}
