import Link from "next/link";

export default function Card({ item }) {
  return (
    <div className="card rounded border p-4">
      <h2><Link href={`/shop/${item.number}`}>{item.title}</Link></h2>
      <p className="price">${item.price.toFixed(2)}</p>
    </div>
  );
}
