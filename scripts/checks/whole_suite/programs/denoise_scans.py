"""Denoise each subject's scan. Calls create their own directories, and read a variable."""

import os
from concurrent.futures import ProcessPoolExecutor, as_completed

import nibabel
from scipy import ndimage


def denoise(subject):
    scan = nibabel.load(f"scans/{subject}/anat/T1w.nii.gz")
    voxels = ndimage.median_filter(scan.get_fdata(), int(os.environ.get("KERNEL_SIZE", "3")))
    os.makedirs(f"derivatives/{subject}", exist_ok=True)
    nibabel.save(nibabel.Nifti1Image(voxels, scan.affine), f"derivatives/{subject}/denoised.nii.gz")
    return subject, float(voxels.sum())


if __name__ == "__main__":
    with ProcessPoolExecutor() as pool:
        futures = [pool.submit(denoise, subject) for subject in os.listdir("scans")]
        print(sorted(future.result() for future in as_completed(futures)))
