"""Render the pages of a PDF file, which each process opens once."""

import multiprocessing
import os
import sys

import pymupdf

documents = []


def open_document(path):
    documents.append(pymupdf.open(path))


def render(number, directory):
    page = documents[0][number]
    page.get_pixmap(dpi=200).save(f"{directory}/{number:04}.png")
    return len(page.get_text())


if __name__ == "__main__":
    source, target = sys.argv[1:]
    os.makedirs(target, exist_ok=True)
    with pymupdf.open(source) as document:
        count = len(document)
    with multiprocessing.Pool(initializer=open_document, initargs=[source]) as pool:
        print(pool.starmap(render, [(number, target) for number in range(count)]))
