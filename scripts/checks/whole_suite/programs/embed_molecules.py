"""Generate conformers in a temporary directory, and merge the files. Calls return molecules."""

import functools
import glob
import multiprocessing
import tempfile
from pathlib import Path

from rdkit import Chem
from rdkit.Chem import AllChem


def embed(directory, path):
    molecule = Chem.AddHs(next(Chem.SmilesMolSupplier(path, titleLine=False)))
    conformers = AllChem.EmbedMultipleConfs(molecule, 3, randomSeed=1)
    AllChem.MMFFOptimizeMoleculeConfs(molecule)
    with Chem.SDWriter(f"{directory}/{Path(path).stem}.sdf") as writer:
        for conformer in conformers:
            writer.write(molecule, conformer)
    return molecule


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as parts, multiprocessing.Pool() as pool:
        for result in pool.imap(functools.partial(embed, parts), sorted(glob.glob("ligands/*.smi"))):
            print(result.GetNumAtoms(), result.GetNumConformers())
        Path("conformers.sdf").write_text("".join(path.read_text() for path in sorted(Path(parts).iterdir())))
