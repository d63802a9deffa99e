import { Suspense } from "react";
import { loadItems } from "../../data";

async function Rows() {
  return (await loadItems()).map((item) => (
    <tr key={item.number}><td>{item.title}</td><td>{item.sku}</td><td>${item.price.toFixed(2)}</td></tr>
  ));
}

export default function Prices() {
  return (
    <table>
      <thead><tr><th>Name</th><th>SKU</th><th>Price</th></tr></thead>
      <tbody><Suspense fallback={<tr><td colSpan={3}>Loading…</td></tr>}><Rows /></Suspense></tbody>
    </table>
  );
}
