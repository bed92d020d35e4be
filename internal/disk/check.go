package disk

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
)

// ErrDamaged says that a file is not as bbolt has written it.
var ErrDamaged = errors.New("the file is damaged")

// The form of a file, from bbolt's internal/common: pages with a header, elements, then keys and
// values. Numbers are in the machine's own order.
const (
	headerSize  = 16 // id 8, flags 2, count 2, overflow 4
	elementSize = 16 // of both kinds of pages
	bucketSize  = 16 // root page 8, sequence 8
	metaSize    = 64
	minPage     = 1 << 9
	maxPage     = 1 << 16

	branchPage = 0x01
	leafPage   = 0x02
	metaPage   = 0x04
	bucketLeaf = 0x01 // flag of a leaf's element: its value is a bucket

	magic   = 0xED0CDAED
	version = 2
	maxDeep = 64 // no tree of 2^64 keys is deeper
)

var order = binary.NativeEndian

// meta is the page from which everything else is found.
type meta struct {
	pageSize       int64
	root, high, tx uint64 // root page, pages in use, number of the transaction
}

// newest is the valid one of a file's two meta pages, or that of the later transaction. It is zero
// for an empty file.
func newest(f io.ReaderAt) (m meta, err error) {
	if _, err := f.ReadAt(make([]byte, 1), 0); errors.Is(err, io.EOF) {
		return m, nil
	}
	at := []int64{0}
	for size := int64(minPage); size <= maxPage; size *= 2 {
		at = append(at, size)
	}
	found := false
	for _, off := range at {
		one, ok := metaAt(f, off)
		if ok && (off == 0 || off == one.pageSize) && (!found || one.tx > m.tx) {
			m, found = one, true
		}
	}
	if !found {
		return m, errors.New("neither of its first pages is valid")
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
	if order.Uint32(b) != magic || order.Uint32(b[4:]) != version ||
		order.Uint64(b[metaSize-8:]) != sum.Sum64() {
		return m, false
	}
	m = meta{
		pageSize: int64(order.Uint32(b[8:])), root: order.Uint64(b[16:]),
		high: order.Uint64(b[40:]), tx: order.Uint64(b[48:]),
	}
	return m, m.pageSize >= minPage && m.pageSize <= maxPage
}

// examine reads a whole file of a size, and says what bbolt would stumble over.
func examine(f io.ReaderAt, size int64) error {
	m, err := newest(f)
	if err != nil {
		return err
	}
	if int64(m.high) > size/m.pageSize {
		return fmt.Errorf("it has %d bytes, of %d pages of %d", size, m.high, m.pageSize)
	}
	c := checker{f: f, meta: m, used: make([]bool, m.high)}
	return c.tree(m.root, nil, nil, 0)
}

// checker walks the pages of a file.
type checker struct {
	f io.ReaderAt
	meta
	used []bool // pages that were seen
}

// tree checks the pages under one, whose keys are from low on and below high; nil sets no bound.
func (c *checker) tree(id uint64, low, high []byte, depth int) error {
	page, err := c.page(id)
	if err != nil {
		return err
	}
	if depth > maxDeep {
		return fmt.Errorf("page %d is too deep", id)
	}
	elements, branch, err := parse(page)
	if err != nil {
		return fmt.Errorf("page %d: %w", id, err)
	}
	for i, e := range elements {
		if bytes.Compare(e.key, low) < 0 || (high != nil && bytes.Compare(e.key, high) >= 0) {
			return fmt.Errorf("page %d: a key is out of place", id)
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

// bucket checks one: it is a tree of its own, or small and lies in the value itself.
func (c *checker) bucket(value []byte, depth int) error {
	if len(value) < bucketSize {
		return errors.New("a bucket is cut off")
	}
	if root := order.Uint64(value); root != 0 {
		return c.tree(root, nil, nil, depth)
	}
	elements, branch, err := parse(value[bucketSize:])
	if err != nil {
		return fmt.Errorf("a small bucket: %w", err)
	}
	for _, e := range elements {
		if branch || e.bucket {
			return errors.New("a small bucket has others within")
		}
	}
	return nil
}

// page reads a page with those that it flows over into. Each may be in use once.
func (c *checker) page(id uint64) ([]byte, error) {
	if id < 2 || id >= c.high {
		return nil, fmt.Errorf("page %d is not there", id)
	}
	head := make([]byte, headerSize)
	if _, err := c.f.ReadAt(head, int64(id)*c.pageSize); err != nil {
		return nil, err
	}
	more := uint64(order.Uint32(head[12:]))
	if order.Uint64(head) != id || id+more >= c.high {
		return nil, fmt.Errorf("page %d has the header of another", id)
	}
	for i := id; i <= id+more; i++ {
		if c.used[i] {
			return nil, fmt.Errorf("page %d is used twice", i)
		}
		c.used[i] = true
	}
	b := make([]byte, int64(1+more)*c.pageSize)
	_, err := c.f.ReadAt(b, int64(id)*c.pageSize)
	return b, err
}

// element is one of a page: a key with its value, or with the page that begins with it.
type element struct {
	key, value []byte
	bucket     bool
	child      uint64
}

// parse reads a page's elements, whose keys rise.
func parse(page []byte) (out []element, branch bool, err error) {
	if len(page) < headerSize {
		return nil, false, errors.New("it is cut off")
	}
	flags, count := order.Uint16(page[8:]), int(order.Uint16(page[10:]))
	branch = flags == branchPage
	if !branch && flags != leafPage {
		return nil, false, fmt.Errorf("it is of no known kind (%#x)", flags)
	}
	if branch && count == 0 || headerSize+count*elementSize > len(page) {
		return nil, false, fmt.Errorf("it can't have %d elements", count)
	}
	for i := range count {
		at := headerSize + i*elementSize
		h := page[at : at+elementSize]
		var e element
		var pos, key, value uint64
		if branch {
			pos, key = uint64(order.Uint32(h)), uint64(order.Uint32(h[4:]))
			e.child = order.Uint64(h[8:])
		} else {
			e.bucket = order.Uint32(h)&bucketLeaf != 0
			pos, key = uint64(order.Uint32(h[4:])), uint64(order.Uint32(h[8:]))
			value = uint64(order.Uint32(h[12:]))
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
